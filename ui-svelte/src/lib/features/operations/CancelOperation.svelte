<script lang="ts">
	// Cancels an operation after a confirmation.
	import { ApiError } from '$lib/api/client';
	import { cancelOperation } from '$lib/api/nodes';
	import type { Operation } from '$lib/api/types';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { currentStep, operationTitle } from './labels';

	let { operation }: { operation: Operation } = $props();

	let open = $state(false);
	let busy = $state(false);
	/** Whether the cancellation was accepted; the operation stops before its next step. */
	let cancelling = $state(false);
	let error = $state<string | null>(null);

	const step = $derived(currentStep(operation));
	const reason = $derived(
		cancelling
			? 'Stopping before the next step'
			: operation.can_cancel
				? null
				: 'This step cannot be cancelled; try again once it has finished'
	);

	async function cancel() {
		busy = true;
		error = null;
		try {
			await cancelOperation(operation.id);
			cancelling = true;
			open = false;
		} catch (failure) {
			if (!(failure instanceof ApiError)) throw failure;
			error = failure.message;
		} finally {
			busy = false;
		}
	}
</script>

{#if operation.state === 'running'}
	<Button
		variant="danger"
		disabledReason={reason}
		onclick={() => {
			error = null;
			open = true;
		}}>{cancelling ? 'Cancelling…' : 'Cancel operation'}</Button
	>
{/if}

<Dialog bind:open size="sm" title="Cancel this operation?">
	<p>
		“{operationTitle(operation)}” will stop before its next step. Completed steps will not be
		undone.
	</p>
	{#if step}
		<p class="mt-3 text-ink-2">
			Current step: {step.number} of {operation.steps.length}, {step.name}.
		</p>
	{/if}
	{#if operation.state !== 'running'}
		<p class="mt-3 text-ink-2">The operation has ended.</p>
	{/if}
	{#if error}
		<div class="mt-3">
			<Banner tone="warn" title="The operation was not cancelled" role="alert" inline
				>{error}</Banner
			>
		</div>
	{/if}
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Keep running</Button>
		<Button
			variant="danger"
			{busy}
			disabledReason={operation.state === 'running' ? reason : 'The operation has ended'}
			onclick={cancel}>Cancel operation</Button
		>
	{/snippet}
</Dialog>

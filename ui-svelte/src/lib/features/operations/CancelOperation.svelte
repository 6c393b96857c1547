<script lang="ts">
	// Cancels an operation after a confirmation.
	import { cancelOperation } from '$lib/api/nodes';
	import type { Operation } from '$lib/api/types';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { currentStep, operationTitle } from './labels';

	let { operation }: { operation: Operation } = $props();

	let open = $state(false);
	/** Whether the cancellation was accepted; the operation stops before its next step. */
	let cancelling = $state(false);

	const step = $derived(currentStep(operation));
	const reason = $derived(
		cancelling
			? 'Stopping before the next step'
			: operation.can_cancel
				? null
				: 'This step cannot be cancelled; try again once it has finished'
	);

	async function cancel() {
		await cancelOperation(operation.id);
		cancelling = true;
	}
</script>

{#if operation.state === 'running'}
	<Button variant="danger" disabledReason={reason} onclick={() => (open = true)}
		>{cancelling ? 'Cancelling…' : 'Cancel operation'}</Button
	>
{/if}

{#if open}
	<ActionDialog
		size="sm"
		title="Cancel this operation?"
		deed={{ subject: 'The operation', verb: 'cancelled' }}
		confirm="Cancel operation"
		decline="Keep running"
		danger
		disabledReason={operation.state === 'running' ? reason : 'The operation has ended'}
		run={cancel}
		onclose={() => (open = false)}
	>
		<p>
			“{operationTitle(operation)}” will stop before its next step. Completed steps will not be
			undone.
		</p>
		{#if operation.kind === 'add'}
			<p>
				{operation.node} will be stopped, so that it does not become a voter. To remove it, decommission
				it.
			</p>
		{/if}
		{#if operation.state !== 'running'}
			<p class="text-ink-2">The operation has ended.</p>
		{:else if step}
			<p class="text-ink-2">
				Current step: {step.number} of {operation.steps.length}, {step.name}.
			</p>
		{/if}
	</ActionDialog>
{/if}

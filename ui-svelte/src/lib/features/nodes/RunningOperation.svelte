<!-- The progress of an operation, in place of the dialog that started it. -->
<script lang="ts">
	import { onDestroy } from 'svelte';
	import { resolve } from '$app/paths';
	import type { Operation } from '$lib/api/types';
	import CancelOperation from '$lib/features/operations/CancelOperation.svelte';
	import { FollowedOperation } from '$lib/features/operations/followed.svelte';
	import { operationKey, operationTitle } from '$lib/features/operations/labels';
	import OperationSteps from '$lib/features/operations/OperationSteps.svelte';
	import ProgressMark from '$lib/features/operations/ProgressMark.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { dialogs } from './actions.svelte';

	let { started, onclose }: { started: Operation; onclose: () => void } = $props();

	// svelte-ignore state_referenced_locally
	const followed = new FollowedOperation(started);

	let open = $state(true);

	const { operation, isLost } = $derived(followed);
	const running = $derived(operation.state === 'running' && !isLost);

	// When the dialog closes before the end, a toast reports the end.
	onDestroy(() => {
		if (running) dialogs.followed.add(operationKey(operation));
	});
</script>

<Dialog bind:open title={operationTitle(operation)} {onclose}>
	<div class="space-y-4">
		<div class="flex items-center gap-3">
			{#if isLost}
				<span class="font-medium text-warn">Outcome unknown: the launcher was restarted</span>
			{:else}
				<ProgressMark state={operation.state} label />
			{/if}
			<a
				class="ml-auto num text-xs text-accent hover:underline"
				href={resolve(`/operations/${operation.id}`)}
				onclick={() => (open = false)}>Operation {operation.id}</a
			>
		</div>
		<OperationSteps {operation} {isLost} />
	</div>
	{#snippet footer()}
		<Button variant={running ? 'secondary' : 'primary'} onclick={() => (open = false)}
			>{running ? 'Run in background' : 'Close'}</Button
		>
		{#if !isLost}<CancelOperation {operation} />{/if}
	{/snippet}
</Dialog>

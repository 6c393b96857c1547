<script lang="ts">
	// The dialog of a job that runs in batches. Closing it cancels the job after the present batch.
	import { onDestroy, type ComponentProps, type Snippet } from 'svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import type { Batches } from './bulk.svelte';

	type Props = Pick<ComponentProps<typeof Dialog>, 'title' | 'description' | 'size'> & {
		batches: Batches;
		/** The label of the button that starts the job. */
		confirm: string;
		danger?: boolean;
		disabledReason: string | null;
		onconfirm: () => void;
		/** Offers to undo the job, once it has finished. */
		onundo?: (() => void) | undefined;
		onclose: () => void;
		children: Snippet;
	};

	let {
		batches,
		confirm,
		danger = false,
		disabledReason,
		onconfirm,
		onundo,
		children,
		...dialog
	}: Props = $props();

	const form = $props.id();

	let open = $state(true);

	onDestroy(() => batches.abandon());

	function submit(event: SubmitEvent) {
		event.preventDefault();
		if (disabledReason === null && batches.stage === 'ready') onconfirm();
	}
</script>

<Dialog bind:open {...dialog}>
	<form id={form} class="space-y-4" onsubmit={submit}>{@render children()}</form>
	{#snippet footer()}
		{#if batches.finished}
			{#if onundo}<Button onclick={onundo}>Undo…</Button>{/if}
			<Button variant="primary" onclick={() => (open = false)}>Close</Button>
		{:else if batches.stage === 'ready'}
			<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
			<Button variant={danger ? 'danger' : 'primary'} type="submit" {form} {disabledReason}
				>{confirm}</Button
			>
		{:else}
			<Button onclick={() => batches.cancel()}>Cancel</Button>
		{/if}
	{/snippet}
</Dialog>

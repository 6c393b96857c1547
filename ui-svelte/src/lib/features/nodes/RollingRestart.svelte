<!-- Restarts all nodes, one at a time: shows the dry run first, then the steps. -->
<script lang="ts">
	import { dryRollingRestart, rollingRestart } from '$lib/api/nodes';
	import type { DryRun, Operation } from '$lib/api/types';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { failed, rejectionReason } from './actions.svelte';
	import LiveDryRun from './LiveDryRun.svelte';
	import RunningOperation from './RunningOperation.svelte';

	let { onclose }: { onclose: () => void } = $props();

	let open = $state(true);
	let dry = $state.raw<DryRun | null>(null);
	let busy = $state(false);
	let started = $state.raw<Operation | null>(null);

	const reason = $derived.by(() => {
		if (!dry) return 'Checking the effect on the cluster';
		return dry.allowed ? null : rejectionReason(dry);
	});

	async function confirm() {
		busy = true;
		try {
			started = await rollingRestart();
		} catch (error) {
			failed('Rolling restart', error);
		} finally {
			busy = false;
		}
	}
</script>

{#snippet footer()}
	<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
	<Button variant="primary" {busy} disabledReason={reason} onclick={() => void confirm()}
		>Restart all nodes</Button
	>
{/snippet}

<Dialog
	bind:open
	title={started ? 'Rolling restart' : 'Restart all nodes, one at a time?'}
	description={started
		? undefined
		: 'Each node is restarted once all the other nodes are ready. The leader is restarted last.'}
	footer={started ? undefined : footer}
	{onclose}
>
	{#if started}
		<RunningOperation {started} onclose={() => (open = false)} />
	{:else}
		<LiveDryRun
			bind:dry
			ask={dryRollingRestart}
			after="During each restart"
			moves="The leader transfers leadership before it restarts."
		/>
	{/if}
</Dialog>

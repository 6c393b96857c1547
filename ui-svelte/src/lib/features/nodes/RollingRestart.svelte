<!-- Restarts all nodes, one at a time, after showing the dry run. -->
<script lang="ts">
	import { dryRollingRestart, rollingRestart } from '$lib/api/nodes';
	import type { DryRun } from '$lib/api/types';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import { rejectionReason, showProgress } from './actions.svelte';
	import LiveDryRun from './LiveDryRun.svelte';

	let { onclose }: { onclose: () => void } = $props();

	let dry = $state.raw<DryRun | null>(null);

	const reason = $derived.by(() => {
		if (!dry) return 'Checking the effect on the cluster';
		return dry.allowed ? null : rejectionReason(dry);
	});
</script>

<ActionDialog
	title="Restart all nodes, one at a time?"
	description="Each node is restarted once all the other nodes are ready. The leader is restarted last."
	deed={{ subject: 'The rolling restart', verb: 'started' }}
	confirm="Restart all nodes"
	disabledReason={reason}
	run={async () => showProgress(await rollingRestart(), 'rolling_restart')}
	{onclose}
>
	<LiveDryRun
		bind:dry
		ask={dryRollingRestart}
		after="During each restart"
		moves="The leader transfers leadership before it restarts."
	/>
</ActionDialog>

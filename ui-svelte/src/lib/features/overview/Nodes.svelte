<script lang="ts">
	import { resolve } from '$app/paths';
	import type { Cluster, Node } from '$lib/api/types';
	import { laneScale, laneWindow } from '$lib/charts/lane';
	import { greatest } from '$lib/charts/scale';
	import { openAddNode, openRollingRestart } from '$lib/features/nodes/actions.svelte';
	import NodeCard from '$lib/features/nodes/NodeCard.svelte';
	import NodesTable from '$lib/features/nodes/NodesTable.svelte';
	import { currentStep, operationTitle } from '$lib/features/operations/labels';
	import { isGone } from '$lib/live/cluster-model';
	import { live } from '$lib/live/cluster.svelte';
	import { series } from '$lib/live/series.svelte';
	import { session } from '$lib/state/session.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import { membersText } from './figures';

	interface Props {
		cluster: Cluster;
		nodes: readonly Node[];
	}
	let { cluster, nodes }: Props = $props();

	/** The lanes' window depends on the lags of this many seconds, so that it does not change constantly. */
	const LAG_SECONDS = 20;

	const clusterOperation = $derived(
		live.operations.find(({ state, node }) => state === 'running' && node === null)
	);
	const sorted = $derived([...nodes.filter((node) => !isGone(node)), ...nodes.filter(isGone)]);
	const { head, committed } = $derived(laneScale(cluster, nodes));
	const window = $derived.by(() => {
		const recent = series.seconds(LAG_SECONDS);
		return laneWindow(cluster.voters.map((name) => greatest([recent.nodeColumn(name, 'lag')])));
	});

	shortcut('n', 'Add a node', openAddNode);
</script>

<div id="nodes" class="scroll-mt-16">
	<Card title="Nodes" sub={membersText(cluster, nodes)} flush>
		{#snippet actions()}
			{#if session.may('operator')}
				{#if live.hasLauncher}
					<Button size="sm" onclick={openRollingRestart}>Rolling restart</Button>
				{/if}
				<Button size="sm" onclick={openAddNode}>Add node</Button>
			{/if}
		{/snippet}
		{#if clusterOperation}
			{@const step = currentStep(clusterOperation)}
			<p class="border-t border-line bg-accent-soft px-4 py-2 text-sm">
				<a class="text-accent underline" href={resolve(`/operations/${clusterOperation.id}`)}
					>{operationTitle(clusterOperation)}</a
				>{#if step}: step {step.number} of {clusterOperation.steps.length}, {step.name}{/if}
			</p>
		{/if}
		<div class="border-t border-line max-md:hidden">
			<NodesTable nodes={sorted} {head} {committed} {window} />
			<div
				class="flex items-center gap-1.5 border-t border-line px-4 py-2 text-xs text-ink-3"
				aria-hidden="true"
			>
				Last {window} log entries:
				<i class="ml-2 h-2.5 w-4 rounded-sm bg-peer"></i>committed
				<i class="hatch ml-2 h-2.5 w-4 rounded-sm bg-inset"></i>not yet committed
				<i class="ml-2 h-2.5 w-4 rounded-sm bg-inset ring-1 ring-inset ring-line"></i>missing
			</div>
		</div>
		<ul class="md:hidden {live.stale ? 'opacity-60' : ''}">
			{#each sorted as node (node.id)}<NodeCard {node} {head} {committed} {window} />{/each}
		</ul>
	</Card>
</div>

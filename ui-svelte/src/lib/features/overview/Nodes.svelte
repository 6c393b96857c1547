<script lang="ts">
	import type { Cluster, Node } from '$lib/api/types';
	import { laneScale, laneWindow } from '$lib/charts/lane';
	import { greatest } from '$lib/charts/scale';
	import NodeCard from '$lib/features/nodes/NodeCard.svelte';
	import NodesTable from '$lib/features/nodes/NodesTable.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { series } from '$lib/live/series.svelte';
	import { membersText } from './figures';

	interface Props {
		cluster: Cluster;
		nodes: readonly Node[];
	}
	let { cluster, nodes }: Props = $props();

	/** The lanes' window depends on the lags of this many seconds, so that it does not change constantly. */
	const LAG_SECONDS = 20;

	const shown = $derived(nodes.filter((node) => node.state !== 'removed'));
	const { head, committed } = $derived(laneScale(cluster, nodes));
	const window = $derived.by(() => {
		const recent = series.seconds(LAG_SECONDS);
		return laneWindow(cluster.voters.map((name) => greatest([recent.nodeColumn(name, 'lag')])));
	});
</script>

<section class="min-w-0 overflow-hidden card" aria-labelledby="nodes">
	<div class="flex flex-wrap items-baseline gap-x-3 px-4 pt-3.5 pb-2.5">
		<h2 id="nodes" class="font-medium">Nodes</h2>
		<span class="text-xs text-ink-3">{membersText(cluster, nodes)}</span>
		<span class="ml-auto hidden items-center gap-4 text-xs text-ink-3 md:flex" aria-hidden="true">
			<span class="flex items-center gap-1.5"
				><i class="h-2.5 w-4 rounded-sm bg-peer"></i>committed</span
			>
			<span class="flex items-center gap-1.5"
				><i class="hatch h-2.5 w-4 rounded-sm bg-inset"></i>appended, not yet committed</span
			>
			<span class="flex items-center gap-1.5"
				><i class="h-2.5 w-4 rounded-sm bg-inset ring-1 ring-inset ring-line"></i>missing, of the
				last
				<span class="num">{window}</span> entries</span
			>
		</span>
	</div>
	<div class="border-t border-line max-md:hidden">
		<NodesTable nodes={shown} {head} {committed} {window} />
	</div>
</section>
<ul class="space-y-2.5 md:hidden {live.stale ? 'opacity-60' : ''}">
	{#each shown as node (node.id)}<NodeCard {node} {head} {committed} {window} />{/each}
</ul>

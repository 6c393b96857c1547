<script lang="ts">
	import { resolve } from '$app/paths';
	import type { Cluster, Node } from '$lib/api/types';
	import { laneScale, laneWindow } from '$lib/charts/lane';
	import LogLane from '$lib/charts/LogLane.svelte';
	import { greatest } from '$lib/charts/scale';
	import { hasFailed, isAlone } from '$lib/features/nodes/diagnosis';
	import Figure from '$lib/features/nodes/Figure.svelte';
	import { lastEnds } from '$lib/features/nodes/last.svelte';
	import NodeCard from '$lib/features/nodes/NodeCard.svelte';
	import NodeMenu from '$lib/features/nodes/NodeMenu.svelte';
	import { hasNotes, notesOf } from '$lib/features/nodes/notes';
	import { COLUMNS, type ColumnId } from '$lib/features/nodes/table';
	import { tintOn } from '$lib/features/nodes/tint.svelte';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { series } from '$lib/live/series.svelte';
	import NodeState from '$lib/ui/NodeState.svelte';
	import RolePill from '$lib/ui/RolePill.svelte';
	import { membersText } from './figures';

	interface Props {
		cluster: Cluster;
		nodes: readonly Node[];
	}
	let { cluster, nodes }: Props = $props();

	/** The lanes' window depends on the lags of this many seconds, so that it does not change constantly. */
	const LAG_SECONDS = 20;
	const FIGURES: readonly ColumnId[] = ['lag', 'heartbeat', 'cpu', 'memory', 'uptime'];
	const WIDE: ReadonlySet<ColumnId> = new Set<ColumnId>(['cpu', 'memory']);

	const figures = FIGURES.flatMap((id) => COLUMNS.find((column) => column.id === id) ?? []);
	const shown = $derived(nodes.filter((node) => node.state !== 'removed'));
	const { head, committed } = $derived(laneScale(cluster, nodes));
	const window = $derived.by(() => {
		const recent = series.seconds(LAG_SECONDS);
		return laneWindow(cluster.voters.map((name) => greatest([recent.nodeColumn(name, 'lag')])));
	});

	const isDown = (node: Node) => node.role === null && hasFailed(node);
	const isLeader = (node: Node) => node.id === cluster.leader;
	const tint = (node: Node) =>
		isDown(node) ? 'bg-crit-soft/35' : isLeader(node) ? 'bg-accent-soft/35' : '';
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
	<table class="hidden w-full text-sm md:table {live.stale ? 'opacity-60' : ''}">
		<thead class="text-xs text-ink-3">
			<tr class="border-t border-line bg-inset/50">
				<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Node</th>
				<th scope="col" class="px-3 text-left font-medium">Role</th>
				<th scope="col" class="px-3 text-left font-medium">Status</th>
				<th scope="col" class="px-3 text-left font-medium">Log position</th>
				{#each figures as { id, label, hint } (id)}
					<th
						scope="col"
						title={hint}
						class="px-3 font-medium {id === 'cpu' ? 'text-left' : 'text-right'} {WIDE.has(id)
							? 'max-xl:hidden'
							: ''}">{label}</th
					>
				{/each}
				<th scope="col"><span class="sr-only">Actions</span></th>
			</tr>
		</thead>
		{#each shown as node (node.id)}
			{@const notes = notesOf(node, cluster, live.operations, (id) => live.nameOf(id), clock.now)}
			<tbody
				class="border-t border-line {tint(node)}"
				data-node={node.id}
				{@attach tintOn(() => `${node.state} ${node.role} ${node.membership}`)}
			>
				<tr>
					<th scope="row" class="py-2 pr-3 pl-4 text-left font-normal whitespace-nowrap">
						<a
							href={resolve(`/nodes/${node.id}`)}
							class="num font-semibold text-ink hover:text-accent hover:underline">{node.id}</a
						>
						<span class="ml-2.5 num text-xs text-ink-3 max-xl:hidden">{node.address}</span>
					</th>
					<td class="px-3"
						><RolePill
							role={node.role}
							membership={node.membership}
							alone={isAlone(node, live.cluster)}
						/></td
					>
					<td class="px-3"><NodeState {node} /></td>
					<td class="w-[24%] px-3">
						<LogLane {node} {head} {window} {committed} lastEnd={lastEnds.of(node.id)} />
					</td>
					{#each figures as { id } (id)}
						<td
							class="px-3 whitespace-nowrap {id === 'cpu' ? '' : 'text-right'} {WIDE.has(id)
								? 'max-xl:hidden'
								: ''}"><Figure {node} column={id} /></td
						>
					{/each}
					<td class="pr-3 pl-2 text-right"><NodeMenu {node} /></td>
				</tr>
				{#if hasNotes(notes)}
					<tr
						><td colspan={figures.length + 5} class="px-4 pb-2.5"
							>{#await import('$lib/features/nodes/NodeNotes.svelte') then { default: NodeNotes }}<NodeNotes
									{node}
								/>{/await}</td
						></tr
					>
				{/if}
			</tbody>
		{/each}
	</table>
</section>
<ul class="space-y-2.5 md:hidden {live.stale ? 'opacity-60' : ''}">
	{#each shown as node (node.id)}<NodeCard {node} {head} {committed} {window} />{/each}
</ul>

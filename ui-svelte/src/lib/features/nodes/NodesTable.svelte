<!-- The table of nodes, with a menu per row. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import type { Node } from '$lib/api/types';
	import LogLane from '$lib/charts/LogLane.svelte';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import NodeState from '$lib/ui/NodeState.svelte';
	import RolePill from '$lib/ui/RolePill.svelte';
	import { hasFailed, isAlone } from './diagnosis';
	import Figure from './Figure.svelte';
	import { lastEnds } from './last.svelte';
	import NodeMenu from './NodeMenu.svelte';
	import { hasNotes, notesOf } from './notes';
	import { COLUMNS } from './table';
	import { tintOn } from './tint.svelte';

	type Props = {
		nodes: readonly Node[];
		/** The last index of the longest log. */
		head: number | null;
		committed: number | null;
		window: number;
	};

	let { nodes, head, committed, window }: Props = $props();

	function rowLook(node: Node): string {
		if (hasFailed(node)) return 'bg-crit-soft/35';
		return node.id === live.cluster?.leader ? 'bg-accent-soft/35' : '';
	}
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div
	role="region"
	aria-label="Table of nodes"
	tabindex="0"
	class="relative overflow-x-auto {live.stale ? 'opacity-60' : ''}"
>
	<table class="w-full text-sm">
		<thead class="text-xs whitespace-nowrap text-ink-3">
			<tr class="bg-inset/50 *:font-medium">
				<th scope="col" class="py-1.5 pr-2 pl-4 text-left">Node</th>
				<th scope="col" class="px-2 text-left xl:px-3">Role</th>
				<th scope="col" class="px-2 text-left xl:px-3">Status</th>
				<th scope="col" class="px-2 text-left xl:px-3">Log position</th>
				{#each COLUMNS as { id, label, hint, wide } (id)}
					<th scope="col" title={hint} class="px-2 text-right xl:px-3 {wide ? 'max-xl:hidden' : ''}"
						>{label}</th
					>
				{/each}
				<th scope="col" class="sticky right-0"><span class="sr-only">Actions</span></th>
			</tr>
		</thead>
		{#each nodes as node (node.id)}
			{@const notes = notesOf(
				node,
				live.cluster,
				live.operations,
				(id) => live.nameOf(id),
				clock.now
			)}
			<tbody
				data-node={node.id}
				class="border-t border-line {rowLook(node)}"
				{@attach tintOn(() => `${node.state} ${node.role} ${node.membership}`)}
			>
				<tr class="whitespace-nowrap">
					<th scope="row" class="py-2 pr-2 pl-4 text-left font-normal">
						<a
							href={resolve(`/nodes/${node.id}`)}
							class="num font-semibold text-ink hover:text-accent hover:underline">{node.id}</a
						>
						<span class="ml-2 num text-xs text-ink-3 max-xl:hidden">{node.address}</span>
					</th>
					<td class="px-2 xl:px-3">
						<RolePill
							role={node.role}
							membership={node.membership}
							alone={isAlone(node, live.cluster)}
						/>
					</td>
					<td class="px-2 xl:px-3"><NodeState {node} /></td>
					<td class="w-[22%] min-w-20 px-2 xl:px-3">
						<LogLane {node} {head} {window} {committed} lastEnd={lastEnds.of(node.id)} />
					</td>
					{#each COLUMNS as { id, wide } (id)}
						<td class="px-2 text-right xl:px-3 {wide ? 'max-xl:hidden' : ''}">
							<Figure {node} column={id} />
						</td>
					{/each}
					<!-- Stays in view when the table scrolls sideways. -->
					<td class="sticky right-0 pr-2 text-right">
						<span class="inline-flex rounded-ctl bg-surface align-middle"><NodeMenu {node} /></span>
					</td>
				</tr>
				{#if hasNotes(notes)}
					<tr>
						<td colspan={COLUMNS.length + 5} class="px-4 pb-2.5">
							{#await import('./NodeNotes.svelte') then { default: NodeNotes }}
								<NodeNotes {node} />
							{/await}
						</td>
					</tr>
				{/if}
			</tbody>
		{/each}
	</table>
</div>

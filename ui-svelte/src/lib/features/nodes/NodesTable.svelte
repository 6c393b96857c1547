<!-- The table of nodes: sortable columns, and a menu per row. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import type { Node } from '$lib/api/types';
	import LogLane from '$lib/charts/LogLane.svelte';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { hasFailed, isAlone } from './diagnosis';
	import NodeState from '$lib/ui/NodeState.svelte';
	import RolePill from '$lib/ui/RolePill.svelte';
	import ArrowDown from '@lucide/svelte/icons/arrow-down';
	import ArrowUp from '@lucide/svelte/icons/arrow-up';
	import Figure from './Figure.svelte';
	import NodeMenu from './NodeMenu.svelte';
	import NodeNotes from './NodeNotes.svelte';
	import { lastEnds } from './last.svelte';
	import { hasNotes, notesOf } from './notes';
	import { nextSort } from './table';
	import { tintOn } from './tint.svelte';
	import type { NodesView } from './view.svelte';

	type Props = {
		nodes: readonly Node[];
		view: NodesView;
		/** The last index of the longest log. */
		head: number | null;
		committed: number | null;
		window: number;
	};

	let { nodes, view, head, committed, window }: Props = $props();

	function rowLook(node: Node): string {
		if (hasFailed(node)) return 'bg-crit-soft/35';
		return node.id === live.cluster?.leader ? 'bg-accent-soft/35' : '';
	}
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label="Nodes" tabindex="0" class="overflow-x-auto">
	<table class="w-full text-sm">
		<thead class="text-xs text-ink-3">
			<tr class="bg-inset/50">
				<td class="w-1"></td>
				{#each view.columns as column (column.id)}
					{@const sorts = view.sort.column === column.id}
					<th
						scope="col"
						aria-sort={sorts ? (view.sort.descending ? 'descending' : 'ascending') : undefined}
						class="px-0.5 py-1 font-medium xl:px-1.5 {column.numeric ? 'text-right' : 'text-left'}"
					>
						<button
							type="button"
							title={column.hint}
							class="inline-flex min-h-6 items-center gap-1 rounded-md px-1.5 whitespace-nowrap press hover:bg-hover hover:text-ink {sorts
								? 'text-ink'
								: ''} {column.numeric ? 'flex-row-reverse' : ''}"
							onclick={() => (view.sort = nextSort(view.sort, column))}
						>
							{column.label}
							{#if sorts && view.sort.descending}
								<ArrowDown class="size-3" aria-hidden="true" />
							{:else if sorts}
								<ArrowUp class="size-3" aria-hidden="true" />
							{/if}
						</button>
					</th>
				{/each}
				<th scope="col" class="w-10"><span class="sr-only">Actions</span></th>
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
				<tr class="h-11">
					<td></td>
					{#each view.columns as column (column.id)}
						{#if column.id === 'node'}
							<th scope="row" class="px-2 text-left font-normal whitespace-nowrap xl:px-3">
								<a
									href={resolve(`/nodes/${node.id}`)}
									data-row
									class="num font-semibold text-ink hover:text-accent hover:underline">{node.id}</a
								>
								<span class="ml-2 num text-xs text-ink-3 max-xl:hidden">{node.address}</span>
							</th>
						{:else if column.id === 'role'}
							<td class="px-2 xl:px-3"
								><RolePill
									role={node.role}
									membership={node.membership}
									alone={isAlone(node, live.cluster)}
								/></td
							>
						{:else if column.id === 'state'}
							<td class="px-2 whitespace-nowrap xl:px-3"><NodeState {node} /></td>
						{:else if column.id === 'log'}
							<td class="w-[22%] min-w-20 px-2 xl:min-w-28 xl:px-3">
								<LogLane {node} {head} {window} {committed} lastEnd={lastEnds.of(node.id)} />
							</td>
						{:else}
							<td class="px-2 whitespace-nowrap xl:px-3 {column.numeric ? 'text-right' : ''}">
								<Figure {node} column={column.id} />
							</td>
						{/if}
					{/each}
					<td class="pr-2 text-right"><NodeMenu {node} /></td>
				</tr>
				{#if hasNotes(notes)}
					<tr>
						<td></td>
						<td colspan={view.columns.length + 1} class="px-3 pb-2.5"><NodeNotes {node} /></td>
					</tr>
				{/if}
			</tbody>
		{/each}
	</table>
</div>

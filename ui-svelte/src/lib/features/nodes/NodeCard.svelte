<!-- A node as a card, for phones. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import type { Node } from '$lib/api/types';
	import LogLane from '$lib/charts/LogLane.svelte';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { hasFailed, isAlone } from './diagnosis';
	import NodeState from '$lib/ui/NodeState.svelte';
	import RolePill from '$lib/ui/RolePill.svelte';
	import Figure from './Figure.svelte';
	import NodeMenu from './NodeMenu.svelte';
	import { lastEnds } from './last.svelte';
	import { hasNotes, notesOf } from './notes';
	import { COLUMNS } from './table';

	type Props = { node: Node; head: number | null; committed: number | null; window: number };

	let { node, head, committed, window }: Props = $props();

	const notes = $derived(
		notesOf(node, live.cluster, live.operations, (id) => live.nameOf(id), clock.now)
	);
	const tint = $derived.by(() => {
		if (hasFailed(node)) return 'bg-crit-soft/35';
		return node.id === live.cluster?.leader ? 'bg-accent-soft/35' : '';
	});
</script>

<li class="border-t border-line px-4 py-3 {tint}" data-node={node.id}>
	<div class="flex flex-wrap items-center gap-x-2.5 gap-y-1">
		<a href={resolve(`/nodes/${node.id}`)} class="py-1 num font-semibold hover:underline"
			>{node.id}</a
		>
		<RolePill role={node.role} membership={node.membership} alone={isAlone(node, live.cluster)} />
		<span class="ml-auto text-sm"><NodeState {node} /></span>
		<NodeMenu {node} />
	</div>
	<div class="mt-3">
		<LogLane {node} {head} {window} {committed} lastEnd={lastEnds.of(node.id)} />
	</div>
	<dl class="mt-2.5 grid grid-cols-3 gap-x-3 gap-y-1.5 text-xs">
		{#each COLUMNS as column (column.id)}
			<div class="min-w-0">
				<dt class="text-ink-3">{column.label}</dt>
				<dd class="font-medium"><Figure {node} column={column.id} /></dd>
			</div>
		{/each}
	</dl>
	{#if hasNotes(notes)}
		<div class="mt-2.5 border-t border-line pt-2.5">
			{#await import('./NodeNotes.svelte') then { default: NodeNotes }}<NodeNotes {node} />{/await}
		</div>
	{/if}
</li>

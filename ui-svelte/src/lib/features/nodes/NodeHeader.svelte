<!-- The header of a node's pages: name, state and actions. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import type { NodeAction } from '$lib/api/nodes';
	import type { Node } from '$lib/api/types';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import { isAlone } from './diagnosis';
	import Button from '$lib/ui/Button.svelte';
	import NodeState from '$lib/ui/NodeState.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import RolePill from '$lib/ui/RolePill.svelte';
	import ChevronLeft from '@lucide/svelte/icons/chevron-left';
	import { ICON, disabledReason, openAction } from './actions.svelte';
	import { ACTION_LABEL, actionsOn } from './availability';
	import NodeMenu from './NodeMenu.svelte';
	import NodeNotes from './NodeNotes.svelte';
	import { hasNotes, notesOf } from './notes';
	import { uptime } from './table';

	let { node }: { node: Node } = $props();

	let opening = $state<NodeAction | null>(null);

	const up = $derived(uptime(node, clock.now));
	const notes = $derived(
		notesOf(node, live.cluster, live.operations, (id) => live.nameOf(id), clock.now)
	);
	const mainActions = $derived.by((): readonly NodeAction[] => {
		if (!session.may('operator')) return [];
		if (!node.managed) return actionsOn(node).slice(0, 1);
		return node.state === 'stopped' ? ['start'] : ['restart', 'stop'];
	});

	async function ask(action: NodeAction) {
		opening = action;
		await openAction(action, node.id);
		opening = null;
	}
</script>

<div class="space-y-3">
	<a
		href={resolve('/')}
		class="-ml-1 inline-flex min-h-6 items-center gap-1 rounded-md pr-1.5 text-xs text-ink-3 hover:text-ink"
	>
		<ChevronLeft class="size-3.5" aria-hidden="true" />Overview
	</a>
	<PageHeader title={node.id}>
		{#snippet sub()}
			<div class="flex flex-wrap items-center gap-x-3 gap-y-1">
				<RolePill
					role={node.role}
					membership={node.membership}
					alone={isAlone(node, live.cluster)}
				/>
				<NodeState {node} />
				<span class="num text-xs text-ink-3">{node.address}</span>
				{#if up !== null}
					<span class="text-xs text-ink-3">up <span class="num">{age(up)}</span></span>
				{/if}
			</div>
		{/snippet}
		{#snippet actions()}
			{#each mainActions as action (action)}
				<Button
					icon={ICON[action]}
					busy={opening === action}
					disabledReason={disabledReason(action, node)}
					onclick={() => void ask(action)}>{ACTION_LABEL[action]}</Button
				>
			{/each}
			<NodeMenu {node} except={mainActions} />
		{/snippet}
	</PageHeader>
	{#if hasNotes(notes)}
		<div class="card px-4 py-3"><NodeNotes {node} except={mainActions} /></div>
	{/if}
</div>

<script lang="ts">
	import { laneScale, laneWindow } from '$lib/charts/lane';
	import NodeCard from '$lib/features/nodes/NodeCard.svelte';
	import NodesTable from '$lib/features/nodes/NodesTable.svelte';
	import RemovedNodes from '$lib/features/nodes/RemovedNodes.svelte';
	import { openAddNode, openRollingRestart } from '$lib/features/nodes/actions.svelte';
	import { currentStep, operationTitle } from '$lib/features/operations/labels';
	import { resolve } from '$app/paths';
	import { membersText } from '$lib/features/overview/figures';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import Plus from '@lucide/svelte/icons/plus';
	import RefreshCw from '@lucide/svelte/icons/refresh-cw';
	import Server from '@lucide/svelte/icons/server';

	const restarts = $derived(live.hasLauncher && session.may('operator'));
	const loaded = $derived(live.cluster !== null);
	const window = $derived(laneWindow(live.nodes.map((node) => node.lag)));
	const { head, committed } = $derived(
		live.cluster ? laneScale(live.cluster, live.nodes) : { head: null, committed: null }
	);
	const onAll = $derived(
		live.operations.find((operation) => operation.state === 'running' && operation.node === null)
	);

	shortcut('n', 'Add a node', openAddNode, { scope: 'Nodes' });
</script>

<PageHeader title="Nodes">
	{#snippet sub()}
		{#if live.cluster}{membersText(live.cluster, live.nodes)}. {live.cluster.sentence}{/if}
	{/snippet}
	{#snippet actions()}
		{#if restarts}<Button icon={RefreshCw} onclick={openRollingRestart}>Rolling restart</Button
			>{/if}
		{#if session.may('operator')}<Button variant="primary" icon={Plus} onclick={openAddNode}
				>Add node</Button
			>{/if}
	{/snippet}
</PageHeader>

<div class="space-y-4">
	{#if onAll}
		{@const step = currentStep(onAll)}
		<Banner inline tone="info" title={operationTitle(onAll)} icon={RefreshCw}>
			{#if step}Step <span class="num">{step.number}</span> of
				<span class="num">{onAll.steps.length}</span>: {step.name}{/if}
			{#snippet actions()}
				<Button size="sm" href={resolve(`/operations/${onAll.id}`)}>Show progress</Button>
			{/snippet}
		</Banner>
	{/if}

	{#if !loaded}
		<Card
			><div class="space-y-3">
				{#each [0, 1, 2] as row (row)}<Skeleton class="h-8 w-full" />{/each}
			</div></Card
		>
	{:else if live.nodes.length === 0}
		<Card>
			<Empty icon={Server} title="No nodes yet" text="Add a node to create the cluster." />
		</Card>
	{:else}
		<Card flush class="max-md:hidden">
			<NodesTable nodes={live.nodes} {head} {committed} {window} />
		</Card>
		<ul class="space-y-2.5 md:hidden" aria-label="Nodes">
			{#each live.nodes as node (node.id)}<NodeCard {node} {head} {committed} {window} />{/each}
		</ul>
	{/if}

	<RemovedNodes />
</div>

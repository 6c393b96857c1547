<script lang="ts">
	import { page } from '$app/state';
	import type { State } from '$lib/api/types';
	import { laneScale, laneWindow } from '$lib/charts/lane';
	import Columns from '$lib/features/nodes/Columns.svelte';
	import NodeCard from '$lib/features/nodes/NodeCard.svelte';
	import NodesTable from '$lib/features/nodes/NodesTable.svelte';
	import RemovedNodes from '$lib/features/nodes/RemovedNodes.svelte';
	import { openAddNode, openRollingRestart } from '$lib/features/nodes/actions.svelte';
	import { rowKeys } from '$lib/features/nodes/rows.svelte';
	import { filtered, sorted, STATE_LABEL } from '$lib/features/nodes/table';
	import { NodesView } from '$lib/features/nodes/view.svelte';
	import { currentStep, operationTitle } from '$lib/features/operations/labels';
	import { resolve } from '$app/paths';
	import { membersText } from '$lib/features/overview/figures';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Input from '$lib/ui/Input.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Select from '$lib/ui/Select.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import Plus from '@lucide/svelte/icons/plus';
	import RefreshCw from '@lucide/svelte/icons/refresh-cw';
	import Search from '@lucide/svelte/icons/search';
	import Server from '@lucide/svelte/icons/server';

	const view = new NodesView(page.url.searchParams);

	const restarts = $derived(live.hasLauncher && session.may('operator'));
	const loaded = $derived(live.cluster !== null);
	const nodes = $derived(
		sorted(filtered(live.nodes, view.search, view.state), view.sort, clock.now)
	);
	// All lanes have the same scale, whichever nodes are shown.
	const window = $derived(laneWindow(live.nodes.map((node) => node.lag)));
	const { head, committed } = $derived(
		live.cluster ? laneScale(live.cluster, live.nodes) : { head: null, committed: null }
	);
	const states = $derived([
		{ value: 'all' as const, label: `All states (${live.nodes.length})` },
		...(Object.keys(STATE_LABEL) as State[])
			.map((value) => ({ value, count: live.nodes.filter((node) => node.state === value).length }))
			.filter(({ value, count }) => count > 0 || value === view.state)
			.map(({ value, count }) => ({ value, label: `${STATE_LABEL[value]} (${count})` }))
	]);
	const onAll = $derived(
		live.operations.find((operation) => operation.state === 'running' && operation.node === null)
	);

	$effect(() => view.updateUrl());

	shortcut('n', 'Add a node', openAddNode, { scope: 'Nodes' });
	rowKeys();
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

	<div class="flex flex-wrap items-center gap-2">
		<Input
			bind:value={view.search}
			icon={Search}
			type="search"
			placeholder="Search nodes"
			aria-label="Search nodes"
			class="min-w-40 flex-1 sm:max-w-64"
		/>
		<Select bind:value={view.state} options={states} label="State" class="w-auto" />
		<span class="max-md:hidden"><Columns {view} /></span>
	</div>

	{#if !loaded}
		<Card
			><div class="space-y-3">
				{#each [0, 1, 2] as row (row)}<Skeleton class="h-8 w-full" />{/each}
			</div></Card
		>
	{:else if live.nodes.length === 0}
		<Card>
			<Empty icon={Server} title="No nodes yet" text="Add a node to create the cluster.">
				<Button variant="primary" icon={Plus} onclick={openAddNode}>Add first node</Button>
			</Empty>
		</Card>
	{:else if nodes.length === 0}
		<Card>
			<Empty icon={Search} title="No matching nodes">
				<Button
					onclick={() => {
						view.search = '';
						view.state = 'all';
					}}>Show all nodes</Button
				>
			</Empty>
		</Card>
	{:else}
		<Card flush class="max-md:hidden">
			<NodesTable {nodes} {view} {head} {committed} {window} />
		</Card>
		<ul class="space-y-2.5 md:hidden" aria-label="Nodes">
			{#each nodes as node (node.id)}<NodeCard {node} {head} {committed} {window} />{/each}
		</ul>
	{/if}

	<RemovedNodes />
</div>

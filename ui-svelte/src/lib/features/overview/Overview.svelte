<script lang="ts">
	import { MediaQuery } from 'svelte/reactivity';
	import RangeSwitch from '$lib/charts/RangeSwitch.svelte';
	import { sync } from '$lib/charts/sync.svelte';
	import { leadership, leadingSince, outageMarks } from '$lib/charts/timeline';
	import Timeline from '$lib/charts/Timeline.svelte';
	import { followIncidents } from '$lib/features/incidents/list.svelte';
	import { openAddNode } from '$lib/features/nodes/actions.svelte';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { series } from '$lib/live/series.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Plus from '@lucide/svelte/icons/plus';
	import Server from '@lucide/svelte/icons/server';
	import Charts from './Charts.svelte';
	import Consensus from './Consensus.svelte';
	import Figures from './Figures.svelte';
	import Headline from './Headline.svelte';
	import { History } from './history.svelte';
	import { Keys } from './keys.svelte';
	import LatestEvents from './LatestEvents.svelte';
	import Loading from './Loading.svelte';
	import Nodes from './Nodes.svelte';

	/** On a small screen, as below an incident, the charts would push the nodes out of sight. */
	const small = new MediaQuery('(max-height: 50rem) and (min-width: 64rem), (max-width: 47.99rem)');
	const history = new History();
	const incidents = followIncidents();
	const keys = new Keys();

	const cluster = $derived(live.cluster);
	const seconds = $derived(series.seconds(sync.range));
	// The time of the last tick, so that it stops while the page is disconnected.
	const now = $derived(seconds.t[seconds.t.length - 1] ?? clock.now);
	const events = $derived(history.events);
	const marks = $derived([...events, ...outageMarks(incidents.value ?? live.incidents)]);
	const leader = $derived(cluster?.leader ?? null);
	const past = $derived(
		leadership(marks, {
			from: 0,
			to: now,
			leader,
			since: leader === null ? (cluster?.since ?? null) : null
		})
	);
	const gaps = $derived(past.gaps);
	const gap = $derived(gaps.find((one) => one.to === null) ?? null);

	const attention = $derived(live.ongoingIncidents.length > 0);
	const nodesFirst = $derived(small.current || attention);
	/** The findings that have not become incidents. */
	const findings = $derived(
		(cluster?.findings ?? []).filter(
			({ kind, member }) =>
				!live.ongoingIncidents.some((one) => one.kind === kind && one.node === member)
		)
	);
	const counts = $derived(live.nodes.length > 0 && session.may('read', ALL_KEYS));
	$effect(() => (counts ? keys.start() : undefined));
</script>

<div class="space-y-4">
	<PageHeader title="Overview">
		{#snippet sub()}
			{#if cluster}<Headline {cluster} {gap} />{:else}<p>Waiting for the server</p>{/if}
		{/snippet}
		{#snippet actions()}
			<RangeSwitch />
		{/snippet}
	</PageHeader>

	{#if cluster === null}
		<Loading />
	{:else if live.nodes.length === 0}
		<div class="card">
			<Empty icon={Server} title="No nodes yet" text="Add a node to create the cluster.">
				<Button variant="primary" icon={Plus} onclick={openAddNode}>Add the first node</Button>
			</Empty>
		</div>
	{:else}
		{#if attention}
			{#await import('$lib/features/incidents/OpenIncidents.svelte') then { default: OpenIncidents }}
				<OpenIncidents />
			{/await}
		{/if}
		{#if keys.last?.count === 0 && !attention}
			{#await import('$lib/features/first-steps/FirstSteps.svelte') then { default: FirstSteps }}
				<FirstSteps />
			{/await}
		{/if}
		<!-- Reordered with CSS, so that an open menu survives the start or the end of an incident. -->
		<div class="flex gap-4 {nodesFirst ? 'flex-col-reverse' : 'flex-col'}">
			<div class="grid gap-4 lg:grid-cols-[336px_minmax(0,1fr)] xl:grid-rows-[auto_1fr]">
				<div class="grid lg:row-span-2">
					<Consensus {cluster} nodes={live.nodes} {events} {gap} leaderSince={leadingSince(past)} />
				</div>
				<Figures {cluster} {seconds} {keys} />
				<Charts {cluster} {seconds} {events} {gaps} />
			</div>
			<Nodes {cluster} nodes={live.nodes} />
		</div>
		{#if findings.length > 0}
			{#await import('./Findings.svelte') then { default: Findings }}
				<Findings {findings} />
			{/await}
		{/if}
		{#if cluster.archive}
			{#await import('./ArchiveCard.svelte') then { default: ArchiveCard }}
				<ArchiveCard archive={cluster.archive} />
			{/await}
		{/if}
		<div class="grid gap-4 xl:grid-cols-[7fr_5fr]">
			<Timeline
				events={marks}
				nodes={live.nodes}
				range={sync.range.endsWith('h') ? sync.range : '15m'}
				{now}
				{leader}
				since={leader === null ? cluster.since : null}
				stale={live.stale}
			/>
			<LatestEvents events={live.events} />
		</div>
	{/if}
</div>

<script lang="ts">
	import { onDestroy } from 'svelte';
	import { replaceState } from '$app/navigation';
	import { page } from '$app/state';
	import Line from '$lib/charts/Line.svelte';
	import PeriodButton from '$lib/charts/PeriodButton.svelte';
	import RangeSwitch from '$lib/charts/RangeSwitch.svelte';
	import { sync } from '$lib/charts/sync.svelte';
	import { leadership } from '$lib/charts/timeline';
	import { clusterMarks } from '$lib/features/overview/figures';
	import { History } from '$lib/features/overview/history.svelte';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { isGone } from '$lib/live/cluster-model';
	import { live } from '$lib/live/cluster.svelte';
	import { series } from '$lib/live/series.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Button from '$lib/ui/Button.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import Pause from '@lucide/svelte/icons/pause';
	import Play from '@lucide/svelte/icons/play';
	import { groups, type By } from './groups';
	import PrometheusLinks from './PrometheusLinks.svelte';

	const OPTIONS = [
		{ value: 'node', label: 'By node' },
		{ value: 'all', label: 'All nodes' }
	] as const;

	let by = $state<By>(page.url.searchParams.get('by') === 'all' ? 'all' : 'node');
	/** When the charts were paused; null: they are not. Everything else stays live. */
	let pausedAt = $state<number | null>(null);

	const history = new History();
	const nodes = $derived(live.nodes.filter((node) => node.state !== 'removed' && !isGone(node)));
	const seconds = $derived(series.seconds(sync.shown));
	const names = $derived([...new Set([...nodes.map((node) => node.id), ...seconds.nodes()])]);
	const gaps = $derived.by(() => {
		const { cluster } = live;
		if (cluster === null) return [];
		const leader = cluster.leader;
		const since = leader === null ? cluster.since : null;
		const to = seconds.t[seconds.t.length - 1] ?? 0;
		return leadership(history.events, { from: 0, to, leader, since }).gaps;
	});
	const shown = $derived(groups({ seconds, names, gaps, by }));
	const marks = $derived(clusterMarks(history.events));

	function togglePause() {
		if (pausedAt === null) series.pause();
		else series.resume();
		pausedAt = pausedAt === null ? clock.now : null;
	}

	shortcut('p', 'Pause or resume', togglePause);
	onDestroy(() => series.resume());

	function saveChoice(value: By) {
		const url = new URL(location.href);
		if (value === 'all') url.searchParams.set('by', 'all');
		else url.searchParams.delete('by');
		replaceState(url, page.state);
	}
</script>

<div class="space-y-6">
	<PageHeader title="Metrics">
		{#snippet sub()}
			{#if pausedAt !== null}
				<p class="font-medium text-warn">
					Paused, <span class="num">{age(Math.max(0, clock.now - pausedAt))}</span> behind
				</p>
			{:else}
				<p>Metrics are kept for 24 hours. Drag across a chart to zoom.</p>
			{/if}
		{/snippet}
		{#snippet actions()}
			<Segmented label="Show" options={OPTIONS} bind:value={by} onchange={saveChoice} />
			<RangeSwitch />
			<PeriodButton />
			<Button
				icon={pausedAt !== null ? Play : Pause}
				onclick={togglePause}
				aria-pressed={pausedAt !== null}
			>
				{pausedAt !== null ? 'Resume' : 'Pause'}
			</Button>
		{/snippet}
	</PageHeader>

	{#if live.cluster === null}
		<div role="status" class="grid gap-4 md:grid-cols-2">
			<span class="sr-only">Loading the metrics</span>
			{#each { length: 6 }, i (i)}<Skeleton class="h-44 w-full rounded-card" />{/each}
		</div>
	{:else}
		{#each shown as group (group.name)}
			<section aria-labelledby="group-{group.name}">
				<div class="mb-2.5 flex flex-wrap items-baseline gap-x-3">
					<h2 id="group-{group.name}" class="text-lg font-semibold">{group.name}</h2>
					{#if group.note}<p class="text-xs text-ink-3">{group.note}</p>{/if}
				</div>
				<div
					class="grid gap-4 md:grid-cols-2 {group.charts.length === 3
						? 'xl:grid-cols-3'
						: 'md:*:last:odd:col-span-2'}"
				>
					{#each group.charts as chart (chart.title)}
						<Line {...chart} t={seconds.t} {marks} stale={live.stale} />
					{/each}
				</div>
			</section>
		{/each}
		<PrometheusLinks {nodes} />
	{/if}
</div>

<script lang="ts">
	import { page } from '$app/state';
	import Line from '$lib/charts/Line.svelte';
	import PeriodButton from '$lib/charts/PeriodButton.svelte';
	import RangeSwitch from '$lib/charts/RangeSwitch.svelte';
	import { sync } from '$lib/charts/sync.svelte';
	import { groups } from '$lib/features/metrics/groups';
	import { clusterMarks } from '$lib/features/overview/figures';
	import { live } from '$lib/live/cluster.svelte';
	import { series } from '$lib/live/series.svelte';

	const id = $derived(page.params.id ?? '');
	const seconds = $derived(series.seconds(sync.shown));
	const charts = $derived(
		groups({ seconds, names: [id], by: 'node' })
			.flatMap((group) => group.charts)
			// The other charts are about the whole cluster.
			.filter((chart) => chart.series.some((line) => line.label === id))
	);
	const marks = $derived(clusterMarks(live.events));
</script>

<div class="flex flex-wrap items-center gap-3">
	<h2 class="sr-only">Charts</h2>
	<p class="text-sm text-ink-2">Metrics are retained for 24 hours</p>
	<span class="ml-auto"><RangeSwitch /></span>
	<PeriodButton />
</div>
<div class="grid gap-4 md:grid-cols-2 xl:grid-cols-3">
	{#each charts as chart (chart.title)}
		<Line {...chart} t={seconds.t} {marks} stale={live.stale} />
	{/each}
</div>

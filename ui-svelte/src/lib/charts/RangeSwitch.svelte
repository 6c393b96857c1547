<script lang="ts">
	import { page } from '$app/state';
	import { series } from '$lib/live/series.svelte';
	import { CHART_RANGES, prefs, type ChartRange } from '$lib/state/prefs.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { sync } from './sync.svelte';

	/** No option is chosen while a period is shown. */
	const options: { value: ChartRange | ''; label: string }[] = CHART_RANGES.map((range) => ({
		value: range,
		label: range
	}));

	const linked = CHART_RANGES.find((range) => range === page.url.searchParams.get('range'));
	if (linked) prefs.chartRange = linked;

	function step(by: 1 | -1) {
		sync.follow(CHART_RANGES[CHART_RANGES.indexOf(sync.range) + by] ?? sync.range);
	}

	$effect(() => series.follow(sync.shown));

	shortcut('[', 'Shorter time range', () => step(-1));
	shortcut(']', 'Longer time range', () => step(1));
</script>

{#if series.error !== null}
	<p class="text-xs text-warn" role="alert">The charts of this range could not be loaded.</p>
{/if}
<Segmented
	label="Time range"
	{options}
	mono
	bind:value={() => (sync.period ? '' : sync.range), (range) => range && sync.follow(range)}
/>

<script lang="ts">
	// A line chart with one value per second. Axes, grid, marks and legend are elements: they follow the
	// theme, the zoom and forced colors, and are there before the plotting library has loaded.
	import { clockTime } from '$lib/format/time';
	import IconButton from '$lib/ui/IconButton.svelte';
	import ChartLine from '@lucide/svelte/icons/chart-line';
	import Table from '@lucide/svelte/icons/table-2';
	import { placeMarks, type Mark } from './marks';
	import type { Plot, PlotLine } from './plot';
	import { greatest, rangeText, summary, ticks } from './scale';
	import { stack, type LineSeries } from './series';
	import { sync } from './sync.svelte';
	import TimeAxis from './TimeAxis.svelte';
	import { SOFT, toneVar } from './tones';

	interface Props {
		title: string;
		/** Shown beside the title; replaced by the time under the crosshair. */
		sub?: string;
		series: LineSeries[];
		/** Milliseconds since 1970. */
		t: Float64Array;
		unit: string;
		format: (value: number) => string;
		marks?: readonly Mark[];
		height?: number;
		/** Whether all values are whole numbers. */
		whole?: boolean;
		/** Whether the series are parts of a whole, and are drawn on top of each other. */
		stacked?: boolean;
		/** Whether the stream is behind, so that the last second is not the present one. */
		stale?: boolean;
	}
	let {
		title,
		sub = '',
		series,
		t,
		unit,
		format,
		marks = [],
		height = 112,
		whole = false,
		stacked = false,
		stale = false
	}: Props = $props();

	const titleId = $props.id();
	let host = $state<HTMLDivElement | null>(null);
	let width = $state(0);
	let plot: Plot | null = null;
	let cursor = $state<number | null>(null);
	let asTable = $state(false);

	const last = $derived(t[t.length - 1]);
	const span = $derived(sync.span(last ?? 0));
	const own = $derived(series.map((one) => one.values));
	const columns = $derived(stacked ? stack(own, t.length) : own);
	const grid = $derived(ticks(greatest(columns), whole));
	const empty = $derived(series.every((one) => one.values.every(Number.isNaN)));
	const placed = $derived(placeMarks(marks, span.from, span.to, width));
	const at = $derived(cursor !== null && cursor < t.length ? cursor : null);
	/** Too many for the title's row, and for filled areas, which would cover each other. */
	const many = $derived(series.length > 2);
	// The plot is created again only when the set of lines changes, not with each new value.
	const lines = $derived(
		JSON.stringify(
			series.map(({ tone, dash = false }): PlotLine => {
				const tint = dash || many ? 'none' : 'gradient';
				return { tone, dash, area: stacked ? 'band' : tint };
			})
		)
	);

	const value = (one: LineSeries) => {
		const found = one.values[at ?? t.length - 1];
		return found === undefined || Number.isNaN(found) ? '–' : format(found);
	};
	const data = () => ({
		t,
		columns,
		from: span.from,
		to: span.to,
		top: grid[grid.length - 1] ?? 1
	});

	$effect(() => {
		const target = host;
		const wanted = JSON.parse(lines) as PlotLine[];
		if (target === null) return;
		let gone = false;
		import('./plot').then(
			({ Plot }) => {
				const oncursor = (index: number | null) => (cursor = index);
				if (!gone) plot = new Plot(target, wanted, data(), oncursor, (span) => sync.zoom(span));
			},
			// Without the library the chart still has its legend and its table.
			() => {}
		);
		return () => {
			gone = true;
			plot?.destroy();
			plot = null;
		};
	});
	$effect(() => {
		const now = data();
		plot?.update(now);
	});
	$effect(() => {
		if (width > 0) plot?.resize(width, height + 4);
	});
</script>

<figure class="relative flex min-w-0 flex-col justify-between card p-4" aria-labelledby={titleId}>
	<figcaption class="flex flex-wrap items-baseline gap-x-3 gap-y-0.5 pr-8">
		<h3 id={titleId} class="font-medium whitespace-nowrap">{title}</h3>
		<span class="min-w-0 flex-1 truncate text-xs text-ink-3 max-sm:basis-28">
			{#if at !== null}<span class="num">{clockTime(t[at])}</span>{:else}{sub}{/if}
		</span>
		<span
			class="flex flex-wrap gap-x-3 text-xs {many ? 'w-full' : 'justify-end'} {stale
				? 'opacity-60'
				: ''}"
		>
			{#each series as one (one.label)}
				<span class="flex items-center gap-1.5 whitespace-nowrap text-ink-2" title={one.label}>
					<svg width="12" height="3" aria-hidden="true">
						<line
							x2="12"
							y1="1.5"
							y2="1.5"
							stroke={toneVar(one.tone)}
							stroke-width="2.5"
							stroke-dasharray={one.dash ? '4 2' : undefined}
						/>
					</svg>
					{one.short ?? one.label}
					<b class="min-w-[3ch] text-right num font-medium text-ink" data-line={one.label}
						>{value(one)}</b
					>
				</span>
			{/each}
		</span>
	</figcaption>
	<div class="absolute top-2.5 right-2.5">
		<IconButton
			icon={asTable ? ChartLine : Table}
			label="{asTable ? 'Show as chart' : 'Show as table'}: {title}"
			onclick={() => (asTable = !asTable)}
		/>
	</div>
	<p class="sr-only">
		{title}, {sync.period ? 'in the chosen range' : `last ${rangeText(sync.range)}`}. {series
			.map((one) => summary(one.label, one.values, format))
			.join(' ')}
	</p>
	{#if asTable}
		{#await import('./LineTable.svelte') then { default: LineTable }}<LineTable
				{title}
				{t}
				{series}
				{unit}
				{format}
				height={height + 36}
			/>{/await}
	{:else}
		<div class="mt-4 mr-1 ml-10 {stale ? 'opacity-60' : ''}" aria-hidden="true">
			<div class="relative" style:height="{height}px">
				{#each grid as tick, part (part)}
					<div
						class="absolute inset-x-0 border-t border-line"
						style:bottom="{(part / (grid.length - 1)) * 100}%"
					>
						<span
							class="absolute right-full mr-2 -translate-y-1/2 num text-2xs whitespace-nowrap text-ink-3"
							>{empty ? '' : format(tick)}</span
						>
					</div>
				{/each}
				{#if empty}<p class="absolute inset-0 grid place-items-center text-xs text-ink-3">
						No data in this range
					</p>{/if}
				{#each placed as mark (`${String(mark.t)} ${mark.text}`)}
					<div
						class="absolute -top-1 bottom-0 border-l border-dashed"
						style:left="{mark.at}%"
						style:border-color={toneVar(mark.tone)}
					>
						{#if mark.label}
							<span
								class="absolute -top-1.5 rounded px-1 num text-[10px] leading-[15px] font-medium whitespace-nowrap {SOFT[
									mark.tone
								]} {mark.label === 'left' ? 'right-0' : 'left-0'}">{mark.text}</span
							>
						{/if}
					</div>
				{/each}
				<div
					bind:this={host}
					bind:clientWidth={width}
					class="absolute inset-x-0 -inset-y-0.5 cursor-crosshair [&_.u-select]:bg-accent/15!"
				></div>
			</div>
			{#if last === undefined}<div class="h-5.5"></div>{:else}<TimeAxis {...span} />{/if}
		</div>
	{/if}
</figure>

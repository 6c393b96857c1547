<script lang="ts">
	import type { Node } from '$lib/api/types';
	import { plural } from '$lib/format/count';
	import { duration } from '$lib/format/duration';
	import { shorten } from '$lib/format/name';
	import { clockTime } from '$lib/format/time';
	import type { ChartRange } from '$lib/state/prefs.svelte';
	import { rangeMs, rangeText } from './scale';
	import TimeAxis from './TimeAxis.svelte';
	import { gapText, leadership, type Gap, type Mark } from './timeline';

	interface Props {
		events: readonly Mark[];
		nodes: readonly Node[];
		range: ChartRange;
		/** The server's time. */
		now: number;
		/** The present leader, as the cluster reports it. */
		leader: string | null;
		/** While there is no leader: since when. */
		since?: number | null;
		stale?: boolean;
	}
	let { events, nodes, range, now, leader, since = null, stale = false }: Props = $props();

	const span = $derived({ from: now - rangeMs(range), to: now });
	const history = $derived(leadership(events, { ...span, leader, since }));
	const open = $derived(history.gaps.find((gap) => gap.to === null) ?? null);
	// Standbys cannot lead. Former leaders have a row even if they are no longer members.
	const names = $derived([
		...new Set([
			...nodes
				.filter((node) => node.state !== 'removed' && node.membership !== 'standby')
				.map((node) => node.id),
			...history.periods.map((period) => period.node)
		])
	]);

	/** Narrower periods have no visible label; in percent. */
	const LABEL_WIDTH_MIN = 9;
	const left = (t: number) => (Math.max(0, t - span.from) / (span.to - span.from)) * 100;
	const wide = (from: number, to: number | null) => left(to ?? span.to) - left(from);
	const lasted = (gap: Gap) => duration((gap.to ?? span.to) - gap.from);
	const term = (number: number | null) =>
		number === null ? 'term unknown' : `term ${String(number)}`;

	function explain(gap: Gap): string {
		const why = gap.quorumLost ? 'quorum lost' : gapText(gap);
		if (gap.to !== null) return `No leader for ${lasted(gap)} until ${clockTime(gap.to)}: ${why}.`;
		const elections = gap.quorumLost && gap.elections > 0 ? `, ${gapText(gap)}` : '';
		return `No leader since ${clockTime(gap.from)}: ${why}${elections}.`;
	}
	const explained = $derived(history.gaps.slice(-2).reverse());
</script>

<section class="min-w-0 card p-4" aria-labelledby="leadership">
	<div class="flex flex-wrap items-baseline gap-x-3">
		<h2 id="leadership" class="font-medium">Leadership</h2>
		<span class="text-xs text-ink-3">last {rangeText(range)}, by term</span>
		<span class="ml-auto text-xs text-ink-2" data-testid="leadership-sum">
			{#if open}
				<b class="font-medium text-ink">no leader</b> for
				<b class="num font-medium text-ink">{lasted(open)}</b>
			{:else if history.knownFrom >= span.to}
				no elections yet
			{:else}
				<b class="font-medium text-ink">{plural(history.changes, 'change')}</b>,
				<b class="num font-medium text-ink"
					>{history.leaderlessMs === 0 ? '0 ms' : duration(history.leaderlessMs)}</b
				> without a leader
			{/if}
		</span>
	</div>
	<div
		class="mt-3.5 grid grid-cols-[minmax(1.75rem,auto)_minmax(0,1fr)] gap-x-3 gap-y-2 {stale
			? 'opacity-60'
			: ''}"
	>
		{#each names as name (name)}
			{@const own = history.periods.filter((period) => period.node === name)}
			<div class="max-w-24 truncate num text-xs leading-6 text-ink-3" title={name}>
				{shorten(name)}
			</div>
			<div class="relative h-6 overflow-hidden rounded bg-inset" data-node={name}>
				{#each history.gaps as gap (gap.from)}
					<div
						class="gap absolute inset-y-0 {gap.quorumLost ? 'bg-crit/25' : 'bg-warn/30'}"
						style:left="{left(gap.from)}%"
						style:width="{wide(gap.from, gap.to)}%"
					></div>
				{/each}
				{#each own as period (period.from)}
					<div
						class="absolute inset-y-0 flex items-center overflow-hidden rounded px-2 num text-2xs font-medium whitespace-nowrap ring-inset {period.current
							? 'bg-accent text-accent-ink ring-1 ring-accent'
							: 'bg-accent-soft text-accent ring-1 ring-accent-line'}"
						style:left="{left(period.from)}%"
						style:width="{wide(period.from, period.to)}%"
						title="{name} was the leader in {term(period.term)}, {clockTime(
							period.from
						)} to {period.current ? 'now' : clockTime(period.to)}"
						data-term={period.term}
					>
						<span class={wide(period.from, period.to) < LABEL_WIDTH_MIN ? 'sr-only' : ''}
							>{term(period.term)}</span
						>
					</div>
				{:else}
					<span class="sr-only">was not the leader</span>
				{/each}
			</div>
		{/each}
		<div></div>
		<div class="-mt-2"><TimeAxis {...span} /></div>
	</div>
	{#if history.knownFrom > span.from && history.knownFrom < span.to}
		<p class="mt-2.5 text-xs text-ink-3">
			The leader before <span class="num">{clockTime(history.knownFrom)}</span> is unknown.
		</p>
	{/if}
	{#each explained as gap (gap.from)}
		<p class="mt-2.5 flex items-baseline gap-2 text-xs text-ink-3">
			<span
				class="inline-block h-2.5 w-1.5 shrink-0 rounded-[1px] {gap.quorumLost
					? 'bg-crit/35'
					: 'bg-warn/40'}"
			></span>
			<span>{explain(gap)}</span>
		</p>
	{/each}
</section>

<style>
	/* A split second without a leader must be visible. */
	.gap {
		min-width: 3px;
	}
	@media (forced-colors: active) {
		.gap {
			border-inline: 1px solid CanvasText;
		}
	}
</style>

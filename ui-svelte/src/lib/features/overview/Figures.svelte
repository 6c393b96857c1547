<script lang="ts">
	import type { Cluster } from '$lib/api/types';
	import { lastKnown } from '$lib/charts/scale';
	import { sync } from '$lib/charts/sync.svelte';
	import { count, millis, rate } from '$lib/format/count';
	import { ago } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import type { Seconds } from '$lib/live/series.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import FigureCard from './FigureCard.svelte';
	import { mean } from './figures';
	import type { Keys } from './keys.svelte';

	interface Props {
		cluster: Cluster;
		seconds: Seconds;
		keys: Keys;
	}
	let { cluster, seconds, keys }: Props = $props();

	/** Older values are shown as out of date. */
	const FRESH_MS = 3_000;

	const t = $derived(seconds.t);
	const reads = $derived(seconds.column('reads'));
	const writes = $derived(seconds.column('writes'));
	const errors = $derived(seconds.column('errors'));
	const p50 = $derived(seconds.column('write_p50_ms'));
	const p99 = $derived(seconds.column('write_p99_ms'));
	const readP99 = $derived(seconds.column('read_p99_ms'));
	const now = $derived(t[t.length - 1] ?? clock.now);

	const lost = $derived(cluster.health === 'no_quorum');
	const failing = $derived(errors[errors.length - 1] ?? NaN);

	const perSecond = (value: number) => (value < 10 ? rate(value) : count(value));

	/** Returns the last value of a column, its time, and whether it is out of date. */
	function latest(values: Float64Array) {
		const found = lastKnown(t, values);
		const oldMs = found === null ? 0 : now - found.at;
		return {
			value: found?.value ?? null,
			at: found?.at ?? null,
			old: live.stale || oldMs > FRESH_MS
		};
	}
	const write = $derived(latest(writes));
	const read = $derived(latest(reads));
	const commit = $derived(latest(p99));
	const commitP50 = $derived(latest(p50));
	const readTime = $derived(latest(readP99));
	const asOf = (at: number | null) =>
		at === null ? 'No data' : `Last measured ${ago(clock.now - at)}`;

	const writeSub = $derived.by(() => {
		if (write.old) return asOf(write.at);
		if (lost) return 'Writes are rejected';
		if (failing > 0) return `${perSecond(failing)} failed requests/s`;
		const usual = mean(writes);
		return usual === null ? '' : `Average ${perSecond(usual)}/s over ${sync.range}`;
	});
	const readSub = $derived.by(() => {
		if (read.old) return asOf(read.at);
		if (lost) return 'Only local reads are served';
		return readTime.value === null
			? `No reads in the last ${sync.range}`
			: `p99 ${millis(readTime.value)} ms`;
	});
	const commitSub = $derived.by(() => {
		if (write.old) return asOf(commit.at);
		if (commit.value === null) return `No writes in the last ${sync.range}`;
		if (commit.old) return asOf(commit.at);
		return commitP50.value === null ? '' : `p50 ${millis(commitP50.value)} ms`;
	});
	const keysSub = $derived.by(() => {
		const { last, error } = keys;
		if (!session.may('read', ALL_KEYS)) return 'Requires read access to all keys';
		if (last === null) return error === null ? 'Counting…' : `Could not count: ${error}`;
		const when = `Counted ${ago(clock.now - last.at)}`;
		return last.consistency === 'local' ? `${when} on one node, may be stale` : when;
	});
	const keysOld = $derived(live.stale || keys.error !== null || keys.last?.consistency === 'local');
</script>

<div class="grid grid-cols-2 gap-3 sm:gap-4 xl:grid-cols-4">
	<FigureCard
		title="Writes"
		value={write.value === null || write.old ? null : perSecond(write.value)}
		unit="/s"
		sub={writeSub}
		subTone={!write.old && (lost || failing > 0) ? 'crit' : 'plain'}
		old={write.old}
		values={writes}
		tone="accent"
	/>
	<FigureCard
		title="Reads"
		value={read.value === null || read.old ? null : perSecond(read.value)}
		unit="/s"
		sub={readSub}
		subTone={lost && !read.old ? 'warn' : 'plain'}
		old={read.old}
		values={reads}
		tone="series-2"
	/>
	<FigureCard
		title="Write p99"
		value={commit.value === null || write.old ? null : millis(commit.value)}
		unit=" ms"
		sub={commitSub}
		old={commit.old}
		values={p99}
		tone="accent"
	/>
	<FigureCard
		title="Keys"
		value={keys.last === null ? null : count(keys.last.count)}
		sub={keysSub}
		subTone={keys.last?.consistency === 'local' ? 'warn' : 'plain'}
		old={keysOld}
		values={keys.counts}
		tone="series-2"
	/>
</div>

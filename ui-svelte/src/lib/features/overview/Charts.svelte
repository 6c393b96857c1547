<script lang="ts">
	import type { Cluster, Event } from '$lib/api/types';
	import Line from '$lib/charts/Line.svelte';
	import { greatest } from '$lib/charts/scale';
	import { combine, type LineSeries } from '$lib/charts/series';
	import { onlyWithLeader, type Gap } from '$lib/charts/timeline';
	import { bytes } from '$lib/format/bytes';
	import { millis, rate } from '$lib/format/count';
	import { live } from '$lib/live/cluster.svelte';
	import type { Seconds } from '$lib/live/series.svelte';
	import { clusterMarks, lastLeader, purgeMarks } from './figures';

	interface Props {
		cluster: Cluster;
		seconds: Seconds;
		/** Newest first. */
		events: readonly Event[];
		/** The periods without a leader. */
		gaps: readonly Gap[];
	}
	let { cluster, seconds, events, gaps }: Props = $props();

	const t = $derived(seconds.t);
	const marks = $derived(clusterMarks(events));
	const throughput = $derived.by(() => {
		const errors = seconds.column('errors');
		const shown: LineSeries[] = [
			{ label: 'reads', tone: 'series-2', values: seconds.column('reads') },
			{ label: 'writes', tone: 'accent', values: seconds.column('writes') }
		];
		// Errors are shown only if there are any.
		if (greatest([errors]) > 0) shown.push({ label: 'errors', tone: 'crit', values: errors });
		return shown;
	});
	const latency = $derived<LineSeries[]>([
		{ label: 'p99', tone: 'accent', values: seconds.column('write_p99_ms') },
		{ label: 'p50', tone: 'series-2', values: seconds.column('write_p50_ms'), dash: true }
	]);
	const followers = $derived(cluster.voters.filter((name) => name !== cluster.leader));
	const lag = $derived<LineSeries[]>([
		{
			label: 'max',
			tone: 'accent',
			values: onlyWithLeader(
				t,
				combine(
					followers.map((name) => seconds.nodeColumn(name, 'lag')),
					t.length,
					'max'
				),
				gaps
			)
		}
	]);
	const logOf = $derived(cluster.leader ?? lastLeader(events));
	const log = $derived<LineSeries[]>([
		{
			label: 'log',
			tone: 'series-2',
			values:
				logOf === null
					? new Float64Array(t.length).fill(NaN)
					: seconds.nodeColumn(logOf, 'log_bytes')
		}
	]);

	const stale = $derived(live.stale);
</script>

<!-- Two by two; on a tablet the first chart is beside the ring, and the others are in a row below. -->
<div class="grid gap-4 md:grid-cols-2 lg:contents xl:grid xl:grid-cols-2">
	<Line
		title="Throughput"
		sub="requests/s"
		unit="per second"
		{t}
		series={throughput}
		format={rate}
		{marks}
		{stale}
	/>
	<div class="contents lg:col-span-2 lg:grid lg:grid-cols-3 lg:gap-4 xl:contents">
		<Line
			title="Write latency"
			sub="ms"
			unit="ms"
			{t}
			series={latency}
			format={millis}
			{marks}
			{stale}
		/>
		<Line
			title="Replication lag"
			sub="entries, online voters"
			unit="entries"
			whole
			{t}
			series={lag}
			format={rate}
			{marks}
			{stale}
		/>
		<Line
			title="Log size"
			sub={logOf === null ? 'on disk' : `on disk, ${logOf}`}
			unit=""
			{t}
			series={log}
			format={bytes}
			marks={purgeMarks(events, logOf)}
			{stale}
		/>
	</div>
</div>

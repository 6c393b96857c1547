// The charts of the Metrics page, per node or for all nodes together. Pure functions.
import { combine, type LineSeries } from '$lib/charts/series';
import { onlyWithLeader, type Gap } from '$lib/charts/timeline';
import type { ChartTone } from '$lib/charts/tones';
import { bytes } from '$lib/format/bytes';
import { millis, rate } from '$lib/format/count';
import { shorten } from '$lib/format/name';
import type { NodeColumn, Seconds } from '$lib/live/series.svelte';

export type By = 'node' | 'all';

export interface Chart {
	title: string;
	sub: string;
	/** Shown in the column headers of the table. */
	unit: string;
	format: (value: number) => string;
	/** Whether all values are whole numbers. */
	whole?: boolean;
	/** Whether the series add up. */
	stacked?: boolean;
	series: LineSeries[];
}

export interface Group {
	name: string;
	/** An explanation below the title. */
	note: string;
	charts: Chart[];
}

interface Input {
	seconds: Seconds;
	names: readonly string[];
	/** The periods without a leader. */
	gaps?: readonly Gap[];
	by: By;
}

/** The colors of the nodes. From the seventh node on, lines are dashed as well. None of them signals an error. */
const TONES: readonly ChartTone[] = ['accent', 'series-2', 'warn', 'ok', 'peer', 'learn'];

const percent = (share: number) => `${String(Math.round(share * 100))}%`;

export function groups({ seconds, names, gaps = [], by }: Input): Group[] {
	const { t } = seconds;
	const cluster = (column: Parameters<Seconds['column']>[0], label: string, tone: ChartTone) => ({
		label,
		tone,
		values: seconds.column(column)
	});
	const lines = (how: 'sum' | 'max', column: (name: string) => Float64Array): LineSeries[] => {
		const columns = names.map(column);
		if (by === 'all') {
			// A node that is down adds nothing, so the label must not claim to cover it.
			const label = how === 'sum' ? 'online nodes' : 'max of online nodes';
			return [{ label, tone: 'accent', values: combine(columns, t.length, how) }];
		}
		return columns.map((values, i) => ({
			label: names[i] ?? '',
			short: shorten(names[i] ?? ''),
			tone: TONES[i % TONES.length] ?? 'accent',
			values,
			dash: i >= TONES.length
		}));
	};
	const streamed = (how: 'sum' | 'max', column: NodeColumn) =>
		lines(how, (name) => seconds.nodeColumn(name, column));

	return [
		{
			name: 'Requests',
			note: 'Totals for all nodes that are responding.',
			charts: [
				{
					title: 'Throughput',
					sub: 'requests/s',
					unit: 'per second',
					format: rate,
					series: [cluster('reads', 'reads', 'series-2'), cluster('writes', 'writes', 'accent')]
				},
				{
					title: 'Errors',
					sub: 'failed requests/s',
					unit: 'per second',
					format: rate,
					series: [cluster('errors', 'errors', 'crit')]
				},
				{
					title: 'Read latency',
					sub: 'ms',
					unit: 'ms',
					format: millis,
					series: [cluster('read_p99_ms', 'p99', 'series-2')]
				},
				{
					title: 'Write latency',
					sub: 'ms',
					unit: 'ms',
					format: millis,
					series: [
						cluster('write_p99_ms', 'p99', 'accent'),
						{ ...cluster('write_p50_ms', 'p50', 'series-2'), dash: true }
					]
				},
				{
					title: 'Where writes wait',
					sub: 'average ms per write',
					unit: 'ms',
					format: millis,
					stacked: true,
					series: [
						cluster('write_queue_ms', 'queue', 'warn'),
						cluster('write_disk_ms', 'disk', 'accent'),
						cluster('write_quorum_ms', 'quorum', 'series-2'),
						cluster('write_apply_ms', 'apply', 'peer')
					]
				}
			]
		},
		{
			name: 'Raft',
			note: 'One log entry can hold many writes. Without a leader, the lag is unknown.',
			charts: [
				{
					title: 'Replication lag',
					sub: 'entries',
					unit: 'entries',
					whole: true,
					format: rate,
					series: lines('max', (name) => onlyWithLeader(t, seconds.nodeColumn(name, 'lag'), gaps))
				},
				{
					title: 'Commits',
					sub: 'log entries/s',
					unit: 'entries per second',
					format: rate,
					series: [cluster('commits', 'committed', 'accent')]
				}
			]
		},
		{
			name: 'Storage',
			note: '',
			charts: [
				{
					title: 'Log size',
					sub: 'on disk',
					unit: '',
					format: bytes,
					series: streamed('sum', 'log_bytes')
				},
				{
					title: 'fsync p99',
					sub: 'ms',
					unit: 'ms',
					format: millis,
					series: streamed('max', 'sync_p99_ms')
				},
				{
					title: 'Data directory',
					sub: 'on disk',
					unit: '',
					format: bytes,
					series: streamed('sum', 'disk')
				}
			]
		},
		{
			name: 'Process',
			note: '',
			charts: [
				{
					title: 'CPU',
					sub: '% of one core',
					unit: '',
					format: percent,
					series: streamed('sum', 'cpu')
				},
				{
					title: 'Memory',
					sub: 'resident set size',
					unit: '',
					format: bytes,
					series: streamed('sum', 'rss')
				},
				{
					title: 'Probe latency',
					sub: 'ms',
					unit: 'ms',
					format: millis,
					series: streamed('max', 'probe_rtt_ms')
				}
			]
		}
	];
}

// The data of the charts: one row per second for the last hour, or per longer interval, in typed arrays.

import type { Tick } from '../api/types';

export const ROWS_MAX = 3_600;

/** Ticks that are further apart than this many intervals have a gap between them in the charts. */
const GAP_INTERVALS = 2.5;

/** The server's clock may go back this far without a restart of the data. */
const SET_BACK_MS = 5_000;

export const CLUSTER_COLUMNS = [
	'reads',
	'writes',
	'errors',
	'commits',
	'write_p50_ms',
	'write_p99_ms',
	'write_queue_ms',
	'write_disk_ms',
	'write_quorum_ms',
	'write_apply_ms',
	'read_p99_ms'
] as const;
export const NODE_COLUMNS = [
	'lag',
	'cpu',
	'rss',
	'log_bytes',
	'disk',
	'sync_p99_ms',
	'probe_rtt_ms'
] as const;

export type ClusterColumn = (typeof CLUSTER_COLUMNS)[number];
export type NodeColumn = (typeof NODE_COLUMNS)[number];

export interface RingsDump {
	t: Float64Array;
	columns: Map<string, Float64Array>;
}

const nodeKey = (node: string, column: NodeColumn) => `${node}/${column}`;
const unknown = (value: number | null | undefined) => value ?? Number.NaN;

export class Rings {
	// Twice the number of rows, so that they are moved once per hour and not every second.
	private t = new Float64Array(2 * ROWS_MAX);
	private columns = new Map<string, Float64Array>();
	private from = 0;
	private to = 0;

	constructor(readonly intervalMs = 1_000) {}

	/** The time of the last row; NaN: there is none. */
	get last(): number {
		return this.to > this.from ? (this.t[this.to - 1] as number) : Number.NaN;
	}

	/** Adds ticks, oldest first; known ones are ignored. */
	take(ticks: readonly Tick[]): void {
		// The server's clock was set back: the rows are in its future.
		const newest = ticks.at(-1);
		if (newest && newest.t < this.last - SET_BACK_MS) this.clear();
		for (const tick of ticks) if (!(tick.t <= this.last)) this.push(tick);
	}

	private push(tick: Tick): void {
		const { intervalMs } = this;
		if (tick.t - this.last > GAP_INTERVALS * intervalMs) this.row(this.last + intervalMs);
		const at = this.row(tick.t);
		for (const column of CLUSTER_COLUMNS) this.column(column)[at] = unknown(tick[column]);
		for (const figures of tick.nodes) {
			for (const column of NODE_COLUMNS) {
				this.column(nodeKey(figures.id, column))[at] = unknown(figures[column]);
			}
		}
	}

	clear(): void {
		this.from = this.to = 0;
		this.columns.clear();
	}

	/** Returns the times of the rows after `since` up to `until`, oldest first, as a copy. */
	times(since: number, until: number): Float64Array {
		return this.t.slice(this.after(since), this.after(until));
	}

	cluster(column: ClusterColumn, since: number, until: number): Float64Array {
		return this.values(column, since, until);
	}

	node(node: string, column: NodeColumn, since: number, until: number): Float64Array {
		return this.values(nodeKey(node, column), since, until);
	}

	/** Returns the names of the nodes that have data after `since` up to `until`. */
	nodes(since: number, until: number): string[] {
		const suffix = nodeKey('', 'disk');
		const keys = [...this.columns.keys()].filter((key) => key.endsWith(suffix));
		const known = keys.filter((key) => !this.values(key, since, until).every(Number.isNaN));
		return known.map((key) => key.slice(0, -suffix.length));
	}

	/** Returns all data, for another tab. */
	dump(): RingsDump {
		const cut = (all: Float64Array) => all.slice(this.from, this.to);
		const columns = [...this.columns].map(([name, all]) => [name, cut(all)] as const);
		return { t: cut(this.t), columns: new Map(columns) };
	}

	load(dump: RingsDump): void {
		this.clear();
		this.t.set(dump.t);
		this.to = dump.t.length;
		for (const [name, values] of dump.columns) this.column(name).set(values);
	}

	private values(key: string, since: number, until: number): Float64Array {
		const [start, end] = [this.after(since), this.after(until)];
		return this.columns.get(key)?.slice(start, end) ?? new Float64Array(end - start).fill(NaN);
	}

	/** Returns the first row later than `t`. */
	private after(t: number): number {
		let [low, high] = [this.from, this.to];
		while (low < high) {
			const middle = (low + high) >> 1;
			if ((this.t[middle] as number) > t) high = middle;
			else low = middle + 1;
		}
		return low;
	}

	private column(key: string): Float64Array {
		let column = this.columns.get(key);
		if (!column) {
			column = new Float64Array(2 * ROWS_MAX).fill(Number.NaN);
			this.columns.set(key, column);
		}
		return column;
	}

	/** Appends a row of unknown values. */
	private row(t: number): number {
		if (this.to === 2 * ROWS_MAX) this.compact();
		const at = this.to++;
		this.t[at] = t;
		for (const column of this.columns.values()) column[at] = Number.NaN;
		this.from = Math.max(this.from, this.to - ROWS_MAX);
		return at;
	}

	private compact(): void {
		for (const [key, column] of this.columns) {
			column.copyWithin(0, this.from, this.to);
			// Drop nodes without data in the last hour.
			const kept = column.subarray(0, this.to - this.from);
			if (key.includes('/') && kept.every(Number.isNaN)) this.columns.delete(key);
		}
		this.t.copyWithin(0, this.from, this.to);
		this.to -= this.from;
		this.from = 0;
	}
}

// The data of the charts, with a version that limits how often they are drawn.
//
// The stream has every second of the last minutes. Other periods are loaded while a chart shows them.

import { untrack } from 'svelte';
import { getMetrics } from '../api/metrics';
import { clock } from './clock.svelte';
import { Rings, type ClusterColumn, type NodeColumn } from './rings';

export type { ClusterColumn, NodeColumn } from './rings';

export const RANGES = {
	'1m': 60,
	'5m': 300,
	'15m': 900,
	'1h': 3_600,
	'6h': 21_600,
	'24h': 86_400
} as const;
export type Range = keyof typeof RANGES;

/** An absolute range of time. */
export interface Period {
	from: number;
	to: number;
}

export interface Seconds {
	/** Milliseconds since 1970, oldest first. */
	t: Float64Array;
	/** One value per second, or per longer interval; NaN where unknown. */
	column: (name: ClusterColumn) => Float64Array;
	nodeColumn: (node: string, name: NodeColumn) => Float64Array;
	/** The nodes that ran at some time, including those that were removed since. */
	nodes: () => string[];
}

/** Returns the name under which a range is loaded; null if the stream has it. */
function nameOf(range: Range | Period | number): string | null {
	if (typeof range === 'object') return `${range.from}-${range.to}`;
	return typeof range === 'string' && range.endsWith('h') ? range : null;
}

/** The time between two requests for long-range metrics: their finest interval. */
const LOAD_EVERY_MS = 10_000;

/** The least time between two versions. */
const DRAW_EVERY_MS = 500;

class Series {
	readonly rings = new Rings();
	#version = $state(0);
	#drawn = Number.NEGATIVE_INFINITY;
	#timer: ReturnType<typeof setTimeout> | undefined;
	/** The last shown time while paused. */
	#until = Number.POSITIVE_INFINITY;
	/** Why the shown range could not be loaded, or loaded again. */
	error = $state.raw<unknown>(null);
	/** The range that was loaded last. */
	#loaded = $state.raw<{ name: string; rings: Rings } | null>(null);

	/** Increases when there is new data to draw, at most twice a second. */
	get version(): number {
		return this.#version;
	}

	/** Returns the metrics of a period, or of the latest seconds. Reactive: it changes with each version. */
	seconds(range: Range | Period | number): Seconds {
		void this.#version;
		const rings = this.#ringsOf(range);
		const [since, until] = this.#bounds(range, rings);
		return {
			t: rings.times(since, until),
			column: (name) => rings.cluster(name, since, until),
			nodeColumn: (node, name) => rings.node(node, name, since, until),
			nodes: () => rings.nodes(since, until)
		};
	}

	/** Loads a range until the returned function is called, unless the stream has it. */
	follow(range: Range | Period): (() => void) | undefined {
		const name = nameOf(range);
		if (name === null) return undefined;
		const ended = new AbortController();
		const load = async () => {
			const paused = Number.isFinite(this.#until) && this.#loaded?.name === name;
			if (paused || document.hidden) return;
			const period =
				typeof range === 'object'
					? { since: range.from, until: range.to }
					: { since: clock.now - RANGES[range] * 1_000 };
			const page = await getMetrics(period, ended.signal).catch((error: unknown) => {
				if (!ended.signal.aborted) this.error = error;
			});
			if (!page || ended.signal.aborted) return;
			this.error = null;
			const rings = new Rings(page.interval_ms);
			rings.take(page.ticks);
			this.#loaded = { name, rings };
		};
		void untrack(load);
		const timer = setInterval(() => void load(), LOAD_EVERY_MS);
		return () => {
			clearInterval(timer);
			ended.abort();
			this.error = null;
		};
	}

	#ringsOf(range: Range | Period | number): Rings {
		const name = nameOf(range);
		if (name === null) return this.rings;
		return this.#loaded?.name === name ? this.#loaded.rings : new Rings();
	}

	#bounds(range: Range | Period | number, rings: Rings): [since: number, until: number] {
		if (typeof range === 'object') return [range.from - 1, range.to];
		const until = Math.min(this.#until, rings.last);
		return [until - (typeof range === 'number' ? range : RANGES[range]) * 1_000, until];
	}

	/** Reports new data. */
	changed(): void {
		if (Number.isFinite(this.#until) || this.#timer !== undefined) return;
		const wait = Math.max(0, this.#drawn + DRAW_EVERY_MS - performance.now());
		this.#timer = setTimeout(() => this.#draw(), wait);
	}

	pause(): void {
		this.#until = this.rings.last;
		clearTimeout(this.#timer);
		this.#timer = undefined;
	}

	resume(): void {
		this.#until = Number.POSITIVE_INFINITY;
		this.changed();
	}

	#draw(): void {
		this.#timer = undefined;
		this.#drawn = performance.now();
		this.#version += 1;
	}
}

export const series = new Series();

// The data of the charts, with a version that limits how often they are drawn.
//
// The stream has every second of the last minutes. Long-range metrics are loaded while a chart shows them.

import { getMetrics, type HoursRange } from '../api/metrics';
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

export interface Seconds {
	/** Milliseconds since 1970, oldest first. */
	t: Float64Array;
	/** One value per second, or per longer interval; NaN where unknown. */
	column: (name: ClusterColumn) => Float64Array;
	nodeColumn: (node: string, name: NodeColumn) => Float64Array;
}

const isHours = (range: Range | number): range is HoursRange =>
	typeof range === 'string' && range.endsWith('h');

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
	/** Long-range metrics, for the range that was loaded last. */
	#hours: { range: HoursRange; rings: Rings } | null = null;

	/** Increases when there is new data to draw, at most twice a second. */
	get version(): number {
		return this.#version;
	}

	/** Returns the latest seconds. Reactive: effects that read it run again with each version. */
	seconds(range: Range | number): Seconds {
		void this.#version;
		const rings = this.#ringsOf(range);
		const seconds = typeof range === 'number' ? range : RANGES[range];
		const until = Math.min(this.#until, rings.last);
		const since = until - seconds * 1_000;
		return {
			t: rings.times(since, until),
			column: (name) => rings.cluster(name, since, until),
			nodeColumn: (node, name) => rings.node(node, name, since, until)
		};
	}

	/** Loads long-range metrics until the returned function is called. Other ranges need no loading. */
	follow(range: Range): (() => void) | undefined {
		if (!isHours(range)) return undefined;
		const ended = new AbortController();
		const load = async () => {
			if (Number.isFinite(this.#until) || document.hidden) return;
			// A failed request is repeated; until then the chart ends earlier.
			const page = await getMetrics(range, ended.signal).catch(() => null);
			if (page === null || ended.signal.aborted) return;
			const rings = new Rings(page.interval_ms);
			rings.take(page.ticks);
			this.#hours = { range, rings };
			this.changed();
		};
		void load();
		const timer = setInterval(() => void load(), LOAD_EVERY_MS);
		return () => {
			clearInterval(timer);
			ended.abort();
		};
	}

	#ringsOf(range: Range | number): Rings {
		if (!isHours(range)) return this.rings;
		return this.#hours?.range === range ? this.#hours.rings : new Rings();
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

// The ticks of a chart's axes, and functions on columns with one value per second.

import { clockTime, day, zoneOffset } from '$lib/format/time';
import type { ChartRange } from '$lib/state/prefs.svelte';

const MINUTES: Record<ChartRange, number> = {
	'1m': 1,
	'5m': 5,
	'15m': 15,
	'1h': 60,
	'6h': 360,
	'24h': 1_440
};

export const rangeMs = (range: ChartRange) => MINUTES[range] * 60_000;

/** `5 minutes`, for use in sentences. */
export const rangeText = (range: ChartRange) => {
	const [count, unit] =
		MINUTES[range] < 60 ? [MINUTES[range], 'minute'] : [MINUTES[range] / 60, 'hour'];
	return count === 1 ? unit : `${String(count)} ${unit}s`;
};

const PARTS = 3;

/**
 * Returns four round numbers from 0 up to at least `max`, for the grid; 0 to 3 without data. With `whole`,
 * all are whole numbers.
 */
export function ticks(max: number, whole = false): number[] {
	const known = Number.isFinite(max) && max > 0 ? max / PARTS : 1;
	const wanted = whole ? Math.max(1, known) : known;
	const decade = 10 ** Math.floor(Math.log10(wanted));
	const step =
		[1, 2, 4, 5, 8, 10].map((part) => part * decade).find((part) => part >= wanted) ?? wanted;
	return Array.from({ length: PARTS + 1 }, (_, part) => part * step);
}

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/** The distances between the ticks of a time axis. Each divides a day. */
const TIME_STEPS = [
	...[1, 2, 5, 10, 15, 30].map((count) => count * SECOND),
	...[1, 2, 5, 10, 15, 30].map((count) => count * MINUTE),
	...[1, 2, 3, 6, 12].map((count) => count * HOUR)
];

export interface TimeTick {
	t: number;
	label: string;
}

/** Returns round times between `from` and `to`, which divide that span into at most `parts`. */
export function timeTicks(from: number, to: number, parts: number): TimeTick[] {
	const wanted = (to - from) / parts;
	const step = TIME_STEPS.find((step) => step >= wanted) ?? Math.ceil(wanted / DAY) * DAY;
	const label = (t: number) =>
		step >= DAY ? day(t) : clockTime(t).slice(0, step >= MINUTE ? 'hh:mm'.length : undefined);

	// A time is round on the user's clock, which may be hours ahead of UTC or behind it.
	const offset = zoneOffset(to);
	const found: TimeTick[] = [];
	for (let t = Math.ceil((from + offset) / step) * step - offset; t <= to; t += step) {
		found.push({ t, label: label(t) });
	}
	return found;
}

/** Returns the maximum of the known values; 0 if there are none. */
export function greatest(columns: readonly Float64Array[]): number {
	let most = 0;
	for (const column of columns) {
		for (const value of column) if (value > most) most = value;
	}
	return most;
}

/** Returns the last known value with its time; null if there is none. */
export function lastKnown(
	t: Float64Array,
	values: Float64Array
): { value: number; at: number } | null {
	for (let i = values.length - 1; i >= 0; i--) {
		const value = values[i];
		const at = t[i];
		if (value !== undefined && at !== undefined && !Number.isNaN(value)) return { value, at };
	}
	return null;
}

const TABLE_ROWS = 30;

/**
 * Returns the rows to show in a table, newest first. With many seconds only round times are shown, so that
 * the rows stay the same while new seconds arrive.
 */
export function sampled(t: Float64Array, rows = TABLE_ROWS): number[] {
	const first = t[0];
	const last = t[t.length - 1];
	if (first === undefined || last === undefined) return [];
	const step = Math.max(1, Math.ceil((last - first) / 1000 / rows));
	const found: number[] = [];
	let slot = -1;
	t.forEach((at, i) => {
		const own = Math.floor(at / 1000 / step);
		if (own !== slot) found.push(i);
		slot = own;
	});
	return found.reverse();
}

/** Summarizes a column in a sentence: `writes: now 4,812, lowest 260, highest 5,020.` */
export function summary(
	label: string,
	values: Float64Array,
	format: (value: number) => string
): string {
	const known = values.filter((value) => !Number.isNaN(value));
	if (known.length === 0) return `${label}: unknown.`;
	const last = values[values.length - 1] ?? NaN;
	const now = Number.isNaN(last) ? 'unknown' : format(last);
	let low = Infinity;
	for (const value of known) low = Math.min(low, value);
	return `${label}: now ${now}, lowest ${format(low)}, highest ${format(greatest([known]))}.`;
}

import type { ChartTone } from './tones';

export interface LineSeries {
	label: string;
	/** Replaces the label in the legend. */
	short?: string;
	tone: ChartTone;
	/** One value per second, aligned with `t`; NaN where unknown. */
	values: Float64Array;
	dash?: boolean;
}

/** Combines columns second by second; unknown where all are unknown. */
export function combine(
	columns: readonly Float64Array[],
	length: number,
	how: 'sum' | 'max'
): Float64Array {
	const all = new Float64Array(length).fill(NaN);
	for (const column of columns) {
		for (let i = 0; i < length; i++) {
			const value = column[i] ?? NaN;
			const known = all[i] ?? NaN;
			if (Number.isNaN(value)) continue;
			if (Number.isNaN(known)) all[i] = value;
			else all[i] = how === 'sum' ? known + value : Math.max(known, value);
		}
	}
	return all;
}

/** Returns each column with all earlier ones added to it. */
export const stack = (columns: readonly Float64Array[], length: number): Float64Array[] =>
	columns.map((_, i) => combine(columns.slice(0, i + 1), length, 'sum'));

import { describe, expect, it } from 'vitest';
import { greatest, lastKnown, sampled, summary, ticks, timeTicks } from './scale';
import { stack } from './series';

describe('ticks', () => {
	it('are round, start at 0 and include the maximum', () => {
		expect(ticks(18_200)).toEqual([0, 8_000, 16_000, 24_000]);
		expect(ticks(11.2)).toEqual([0, 4, 8, 12]);
		expect(ticks(0.9)).toHaveLength(4);
		for (const max of [0.003, 0.9, 1, 7, 44, 95, 100, 12_345, 999_999]) {
			const all = ticks(max);
			expect(all[0]).toBe(0);
			expect(all[3]).toBeGreaterThanOrEqual(max);
			expect(all[3]).toBeLessThan(max * 3.1);
		}
	});

	it('are whole numbers for whole values', () => {
		expect(ticks(2, true)).toEqual([0, 1, 2, 3]);
		expect(ticks(0.5)).not.toEqual(ticks(0.5, true));
	});

	it('exist without data', () => {
		expect(ticks(0)).toEqual([0, 1, 2, 3]);
		expect(ticks(Number.NaN)).toEqual([0, 1, 2, 3]);
		expect(ticks(-Infinity)).toEqual([0, 1, 2, 3]);
	});
});

it.each([
	['00:57:25', 1, 4, ['00:57:30', '00:57:45', '00:58:00', '00:58:15']],
	['00:57:25', 5, 4, ['00:58', '01:00', '01:02']],
	['22:10:00', 360, 3, ['00:00', '02:00', '04:00']],
	['22:10:00', 2_880, 2, ['2026-03-02', '2026-03-03']]
])('a time axis from %s for %i minutes has round ticks', (start, minutes, parts, labels) => {
	const from = new Date(`2026-03-01T${start}`).getTime();
	const found = timeTicks(from, from + minutes * 60_000, parts);
	expect(found.map(({ label }) => label)).toEqual(labels);
});

it('stacks columns, and leaves a gap only where all of them have one', () => {
	const stacked = stack([Float64Array.of(1, NaN, 2), Float64Array.of(3, NaN, NaN)], 3);
	expect(stacked).toEqual([Float64Array.of(1, NaN, 2), Float64Array.of(4, NaN, 2)]);
});

describe('known values', () => {
	const t = Float64Array.of(1_000, 2_000, 3_000);

	it('do not include gaps', () => {
		expect(greatest([Float64Array.of(NaN, 3, NaN), Float64Array.of(2)])).toBe(3);
		expect(greatest([])).toBe(0);
		expect(lastKnown(t, Float64Array.of(7, 4, NaN))).toEqual({ value: 4, at: 2_000 });
		expect(lastKnown(t, Float64Array.of(NaN, NaN, NaN))).toBeNull();
	});
});

describe('a table', () => {
	it('shows every second of a short range, and round times of a long one', () => {
		const few = Float64Array.of(1_000, 2_000, 3_000);
		expect(sampled(few)).toEqual([2, 1, 0]);
		const many = Float64Array.from({ length: 900 }, (_, i) => 7_000 + i * 1_000);
		const later = Float64Array.from({ length: 900 }, (_, i) => 8_000 + i * 1_000);
		const shown = sampled(many).map((i) => many[i]);
		expect(shown.length).toBeLessThanOrEqual(31);
		expect(
			sampled(later)
				.map((i) => later[i])
				.slice(1, 25)
		).toEqual(shown.slice(1, 25));
		expect(sampled(new Float64Array())).toEqual([]);
	});
});

it('summarizes a column in a sentence', () => {
	const text = (...values: number[]) => summary('writes', Float64Array.from(values), String);
	expect(text(5, 2, 9, 4)).toBe('writes: now 4, lowest 2, highest 9.');
	expect(text(5, NaN)).toBe('writes: now unknown, lowest 5, highest 5.');
	expect(text(NaN)).toBe('writes: unknown.');
});

import { describe, expect, it } from 'vitest';
import { COUNT, DURATION, SIZE } from './exact';

describe('exact notations', () => {
	it('format with the largest unit that divides the value', () => {
		const sizes = [0, 2 ** 30, 1.5e9, 2 ** 20 + 1].map(SIZE.format);
		expect(sizes).toEqual(['0', '1 GiB', '1.5 GB', '1,048,577 B']);
		expect([604_800, 5_400, 61].map(DURATION.format)).toEqual(['7 d', '90 min', '61 s']);
	});

	it('parse what they format', () => {
		const values = [0, 1, 1_000, 1_024, 86_400, 86_401, 2 ** 40, Number.MAX_SAFE_INTEGER];
		for (const notation of [SIZE, DURATION, COUNT]) {
			expect(values.map(notation.format).map(notation.parse)).toEqual(values);
		}
	});

	it('parse fractions, and units in any case', () => {
		expect(['4096', ' 64kib ', '1.1 KB'].map(SIZE.parse)).toEqual([4_096, 65_536, 1_100]);
		expect(['1.5h', '10m'].map(DURATION.parse)).toEqual([5_400, 600]);
	});

	it('reject what is ambiguous or too large to be exact', () => {
		for (const text of ['', '-1', '1,5 GB', '0,500 GB', '1 G', '1e3', '9000 TiB']) {
			expect(SIZE.parse(text), text).toBeNull();
		}
		expect(DURATION.parse('24')).toBeNull();
		expect(COUNT.parse('100.000')).toBeNull();
	});
});

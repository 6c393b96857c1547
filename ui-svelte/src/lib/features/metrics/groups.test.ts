// @vitest-environment jsdom
import { combine } from '$lib/charts/series';
import type { Seconds } from '$lib/live/series.svelte';
import { describe, expect, it } from 'vitest';
import { groups } from './groups';

it('combines the known values of columns', () => {
	const columns = [Float64Array.of(1, NaN, NaN), Float64Array.of(2, 5, NaN)];
	expect([...combine(columns, 3, 'sum')]).toEqual([3, 5, NaN]);
	expect([...combine(columns, 3, 'max')]).toEqual([2, 5, NaN]);
	expect([...combine([], 2, 'sum')]).toEqual([NaN, NaN]);
});

describe('the charts', () => {
	const seconds: Seconds = {
		t: Float64Array.of(1_000, 2_000),
		nodes: () => [],
		column: () => Float64Array.of(7, 8),
		nodeColumn: (node) => (node === 'node1' ? Float64Array.of(1, 2) : Float64Array.of(10, NaN))
	};
	const shown = (by: 'node' | 'all') =>
		groups({ seconds, names: ['node1', 'node2'], gaps: [], by }).flatMap((group) => group.charts);
	const chart = (by: 'node' | 'all', title: string) =>
		shown(by)
			.find((one) => one.title === title)
			?.series.map(({ label, values }) => [label, ...values]);

	it('have a line per node', () => {
		expect(chart('node', 'CPU')).toEqual([
			['node1', 1, 2],
			['node2', 10, NaN]
		]);
	});

	it('have one line for all nodes: the sum, or the maximum', () => {
		expect(chart('all', 'CPU')).toEqual([['online nodes', 11, 2]]);
		expect(chart('all', 'Replication lag')).toEqual([['max of online nodes', 10, 2]]);
	});

	it('do not round a short wait to zero', () => {
		const waits = shown('node').find((one) => one.title === 'Where writes wait');
		expect([0, 0.034, 1.94, 212.4].map((ms) => waits?.format(ms))).toEqual([
			'0',
			'0.034',
			'1.9',
			'212'
		]);
	});

	it('have unique titles, and columns as long as the time axis', () => {
		const titles = shown('node').map((one) => one.title);
		expect(new Set(titles).size).toBe(titles.length);
		for (const { series } of shown('node')) {
			for (const { values } of series) expect(values).toHaveLength(2);
		}
	});
});

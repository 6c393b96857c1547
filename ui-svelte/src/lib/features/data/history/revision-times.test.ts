import { expect, it } from 'vitest';
import { revisionAt, timeOf, whenText } from './revision-times';

const TIMES = [
	[1_000, 10],
	[2_000, 14],
	[9_000, 20]
] as const;

it('finds when a revision was written', () => {
	expect([5, 10, 11, 14, 15, 20, 21].map((revision) => timeOf(TIMES, revision))).toEqual([
		null,
		null,
		2_000,
		2_000,
		9_000,
		9_000,
		null
	]);
});

it('finds the revision at a time', () => {
	expect([999, 1_000, 1_999, 2_000, 8_999, 99_000].map((t) => revisionAt(TIMES, t))).toEqual([
		null,
		10,
		10,
		14,
		14,
		20
	]);
	expect([revisionAt([], 5), timeOf([], 5)]).toEqual([null, null]);
	expect(whenText(TIMES, 21, 9_500)).toBe('just now');
	expect(whenText(TIMES, 5, 9_500)).toBe('revision 5');
});

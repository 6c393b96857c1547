import { describe, expect, it } from 'vitest';
import { append, begin, located, PAGES_MAX, prepend } from './window';

const page = (from: number, rows = 3) => Array.from({ length: rows }, (_, i) => from + i);

describe('the window of a long list', () => {
	it('grows at its end, then drops its first page', () => {
		let window = begin(page(0), true, false);
		for (let i = 1; i < PAGES_MAX; i += 1) {
			window = append(window, page(i * 3), false);
		}
		expect(window.atStart).toBe(true);
		const moved = append(window, page(PAGES_MAX * 3), true);
		expect(moved.pages).toHaveLength(PAGES_MAX);
		expect(moved.pages.flat()[0]).toBe(3);
		expect(moved).toMatchObject({ atStart: false, atEnd: true, offset: 3 });
	});

	it('grows at its start, and is no longer at the end once it drops the last page', () => {
		let window = begin(page(100), false, true);
		for (let i = 1; i < PAGES_MAX; i += 1) {
			window = prepend(window, page(100 - i * 3), false);
		}
		expect(window.atEnd).toBe(true);
		const moved = prepend(window, page(0, 2), true);
		expect(moved).toMatchObject({ atStart: true, atEnd: false });
		expect(moved.pages.flat().at(-1)).toBe(99);
	});

	it('knows its offset only if it was reached from an end', () => {
		const jumped = begin(page(50), false, false);
		expect(jumped.offset).toBeNull();
		expect(append(jumped, page(53), false).offset).toBeNull();
		expect(prepend(jumped, page(47), true).offset).toBe(0);
		expect(located(jumped, 90).offset).toBeNull();
		const last = located(begin(page(87), false, true), 90);
		expect(last.offset).toBe(87);
		expect(prepend(last, page(84), false).offset).toBe(84);
	});

	it('ends with an empty page', () => {
		const window = begin(page(0), false, false);
		expect(append(window, [], true)).toMatchObject({ atEnd: true, pages: [page(0)] });
		expect(prepend(window, [], true)).toMatchObject({ atStart: true, pages: [page(0)] });
		expect(begin([], true, true).pages).toEqual([]);
	});
});

import { describe, expect, it } from 'vitest';
import { tokens } from '$lib/ui/highlight';
import { rowsOf } from './lines';

const COLUMNS = 40;

describe('rows of text', () => {
	it('are its lines, including empty ones', () => {
		expect(rowsOf('a\n\nb\n', 80)).toEqual([
			{ line: 1, text: 'a', quoted: false },
			{ line: 2, text: '', quoted: false },
			{ line: 3, text: 'b', quoted: false },
			{ line: 4, text: '', quoted: false }
		]);
	});

	it('know whether they continue a JSON string, and do not split an escape', () => {
		const rows = rowsOf('["ab\\"cd", 1]', 5);
		expect(rows.map(({ text, quoted }) => [text, quoted])).toEqual([
			['["ab', false],
			['\\"cd"', true],
			[', 1]', false]
		]);
		expect(tokens('cd", "e"', true).map(({ text, kind }) => [text, kind])).toEqual([
			['cd"', 'string'],
			[', ', 'plain'],
			['"e"', 'string']
		]);
	});

	it('wrap long lines without splitting a character', () => {
		const text = 'x'.repeat(COLUMNS - 1) + '🦀'.repeat(COLUMNS);
		const rows = rowsOf(text, COLUMNS);
		expect(rows.map((row) => row.text).join('')).toBe(text);
		expect(rows.map((row) => row.line)).toEqual([1, ...rows.slice(1).map(() => null)]);
		expect(rows.every((row) => row.text.length <= COLUMNS)).toBe(true);
		expect(rows.every((row) => !/^[\udc00-\udfff]/.test(row.text))).toBe(true);
	});
});

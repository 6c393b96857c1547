import { describe, expect, it } from 'vitest';
import { compactJson, jsonError, prettyJson } from './json';

describe('prettyJson', () => {
	it('keeps every token unchanged', () => {
		const text =
			'{"n":12345678901234567890,"n":1.0e+2,"s":"a\\"b\\\\","e":{},"l":[ ],"m":[1,[null]]}';
		const pretty = prettyJson(text) ?? '';
		expect(pretty.replace(/\s/g, '')).toBe(text.replace(/\s/g, ''));
		expect(pretty.split('\n').slice(0, 6)).toEqual([
			'{',
			'  "n": 12345678901234567890,',
			'  "n": 1.0e+2,',
			'  "s": "a\\"b\\\\",',
			'  "e": {},',
			'  "l": [],'
		]);
		expect(JSON.parse(pretty)).toEqual(JSON.parse(text));
	});

	it('returns null for invalid JSON', () => {
		for (const text of ['', '{', 'a', '{"a":1}x', "{'a':1}"]) expect(prettyJson(text)).toBeNull();
		expect(prettyJson(' "x" ')).toBe('"x"');
	});

	it('returns null if the indentation would dwarf the text', () => {
		const nested = (depth: number, inner = '') => '['.repeat(depth) + inner + ']'.repeat(depth);
		expect(prettyJson(nested(100))?.split('\n').length).toBe(199);
		expect(prettyJson(nested(12_000))?.length).toBeUndefined();
		expect(prettyJson(nested(100, '0,'.repeat(10_000) + '0'))?.length).toBeUndefined();
	});

	it('accepts strings of any length', () => {
		const text = JSON.stringify({ long: 'x"'.repeat(500_000) });
		expect(prettyJson(text)?.length).toBe(text.length + 5);
	});
});

describe('compactJson', () => {
	it('removes the whitespace between tokens only', () => {
		expect(compactJson('{ "a b" : [ 1, 2.0 ] }\n')).toBe('{"a b":[1,2.0]}');
	});
});

describe('jsonError', () => {
	it.each([
		['{"a":1,}', 7, 'Expected a property name in double quotes.'],
		['{"a":1 "b":2}', 7, 'Expected a comma or }.'],
		['[1 2]', 3, 'Expected a comma or ].'],
		['{"a" 1}', 5, 'Expected a colon after the property name.'],
		['{"a":}', 5, 'Expected a value.'],
		['{"a":01}', 5, 'Expected a value.'],
		['["a]', 1, 'Unterminated string.'],
		['["\\x"]', 2, 'Invalid escape sequence.'],
		['{} x', 3, 'Unexpected trailing characters.'],
		['{"a":[1,{"b":true}', 18, 'Expected a comma or ].'],
		['', 0, 'Expected a value.']
	])('finds the first error of %s', (text, at, message) => {
		expect(jsonError(text)).toEqual({ at, line: 1, message });
	});

	it('names the line, and is null for valid JSON', () => {
		expect(jsonError('{\n  "a": 1\n  "b": 2\n}')?.line).toBe(3);
		expect(jsonError('{"a":[1,{"b":[]}],"c":{}}')).toBeNull();
	});
});

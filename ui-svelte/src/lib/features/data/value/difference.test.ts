import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { difference } from './difference';

describe('the difference of two values', () => {
	it('compares text if both are text, or else bytes', () => {
		expect(difference(toBytes('a'), toBytes('a'))).toEqual({ kind: 'same' });
		expect(difference(toBytes('a'), toBytes('b'))).toEqual({
			kind: 'text',
			before: 'a',
			after: 'b'
		});
		expect(difference(Uint8Array.of(0xff), toBytes('b'))).toEqual({
			kind: 'hex',
			before: 'ff',
			after: '62'
		});
	});

	it('compares JSON line by line, unless only its whitespace differs', () => {
		expect(difference(toBytes('{"a":1}'), toBytes('{"a": 2}'))).toEqual({
			kind: 'json',
			before: '{\n  "a": 1\n}',
			after: '{\n  "a": 2\n}'
		});
		expect(difference(toBytes('{"a":1}'), toBytes('{"a": 1}')).kind).toBe('text');
		expect(difference(toBytes('{"a":1}'), toBytes('{"a": }'))).toMatchObject({
			before: '{\n  "a": 1\n}',
			after: '{"a": }'
		});
	});

	it('reports how many bytes it leaves out', () => {
		const large = difference(new Uint8Array(70_000).fill(0xff), Uint8Array.of());
		expect(large.kind === 'hex' && large.before.endsWith('… 4464 more bytes')).toBe(true);
	});
});

import { describe, expect, it } from 'vitest';
import { randomKeys } from '$lib/keys/random-keys';
import { display, escapes, fromEscapes, fromShown, toBytes, visibleName } from './key';

describe('keys', () => {
	it.each(['config/a', '../x', '<script>', 'naïve 😀', ' ', 'C:\\temp'])(
		'%j is shown as it is',
		(text) => expect(display(toBytes(text))).toEqual({ text, binary: false })
	);

	it.each([
		[[0x00, 0xff], '\\x00\\xff'],
		[[0x61, 0x0a], 'a\\x0a'],
		// A direction mark would make the key look like another one.
		[[...toBytes('a\u202eb')], 'a\\xe2\\x80\\xaeb'],
		[[0x5c, 0x80], '\\x5c\\x80'],
		[[...toBytes('a\\x64')], 'a\\x5cx64']
	])('%j is shown with escapes', (bytes, text) =>
		expect(display(Uint8Array.from(bytes))).toEqual({ text, binary: true })
	);

	it.each([
		['port ', 'port␣'],
		[' a / b', '␣a␣/␣b'],
		['two words', 'two words'],
		['two  words', 'two␣␣words'],
		['café\u00a0', 'café\\xc2\\xa0'],
		['port␣', 'port\\xe2\\x90\\xa3']
	])('%j is named %j', (key, name) => expect(visibleName(toBytes(key))).toBe(name));

	it('escapes preserve all bytes', () => {
		const every = Uint8Array.from({ length: 256 }, (_, byte) => byte);
		expect(fromEscapes(escapes(every))).toEqual(every);
	});

	it('text and escapes can be mixed', () => {
		expect(fromEscapes('é\\x0a\\x41')).toEqual(Uint8Array.from([0xc3, 0xa9, 0x0a, 0x41]));
		for (const wrong of ['\\', '\\x', '\\x4', '\\xzz', '\\n'])
			expect(fromEscapes(wrong)).toBeNull();
	});

	it('any key is found as it is shown', () => {
		for (const key of randomKeys(2_000)) {
			expect(fromShown(display(key).text)).toEqual(key);
			expect(fromShown(visibleName(key))).toEqual(key);
		}
	});
});

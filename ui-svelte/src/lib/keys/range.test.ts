import { describe, expect, it } from 'vitest';
import { asText, toBytes } from '$lib/format/key';
import {
	commonPrefix,
	compare,
	concat,
	equal,
	keyId,
	prefixEnd,
	startsWith,
	successor
} from './range';

const bytes = (...all: number[]) => Uint8Array.from(all);

describe('the order of keys', () => {
	it('is bytewise, and a prefix sorts before longer keys', () => {
		const sorted = [
			bytes(),
			bytes(0),
			bytes(0, 0),
			toBytes('a'),
			toBytes('a/'),
			toBytes('b'),
			bytes(0xff)
		];
		for (let i = 1; i < sorted.length; i += 1) {
			expect(compare(sorted[i - 1] ?? bytes(), sorted[i] ?? bytes())).toBeLessThan(0);
			expect(compare(sorted[i] ?? bytes(), sorted[i - 1] ?? bytes())).toBeGreaterThan(0);
		}
		expect(equal(toBytes('é'), bytes(0xc3, 0xa9))).toBe(true);
	});

	it('has nothing between a key and its successor', () => {
		expect(successor(toBytes('a'))).toEqual(bytes(0x61, 0));
		expect(compare(toBytes('a'), successor(toBytes('a')))).toBeLessThan(0);
	});

	it('has an end for each prefix, unless all its bytes are 0xff', () => {
		expect(prefixEnd(toBytes('a/'))).toEqual(toBytes('a0'));
		expect(prefixEnd(bytes(0x61, 0xff, 0xff))).toEqual(bytes(0x62));
		expect(prefixEnd(bytes(0xff))).toBeNull();
		expect(prefixEnd(bytes())).toBeNull();
		expect(
			startsWith(toBytes('a/b'), toBytes('a/')) && !startsWith(toBytes('a'), toBytes('a/'))
		).toBe(true);
	});
});

describe('bytes and text', () => {
	it('convert exactly, or are not text', () => {
		for (const text of ['', 'a\r\nb', '\ufefftext', '\u0000', '🦀', '../<script>']) {
			expect(asText(toBytes(text))).toBe(text);
		}
		expect(asText(bytes(0xff, 0x00))).toBeNull();
		expect(asText(bytes(0xf0, 0x9f, 0xa6))).toBeNull();
	});

	it('have a unique id per key', () => {
		expect(keyId(bytes(0xff, 0x61))).not.toBe(keyId(toBytes('\u00ffa')));
		expect(keyId(concat(toBytes('a'), toBytes('b')))).toBe(keyId(toBytes('ab')));
	});
});

it('finds the prefix that keys have in common', () => {
	const common = (...keys: string[]) => asText(commonPrefix(keys.map(toBytes)));
	expect(common('shop/a', 'shop/b/c')).toBe('shop/');
	expect(common('shop/a', 'shop')).toBe('shop');
	expect(common('shop', 'shop/a')).toBe('shop');
	expect(common('a', 'b')).toBe('');
});

// @vitest-environment jsdom
import { expect, it } from 'vitest';
import { asText } from '$lib/format/key';
import { matcher } from './find.svelte';

const line = (key: string) =>
	JSON.stringify({ key, value_bytes: 1, create_revision: 1, mod_revision: 1, version: 1 });
const found = (text: string, ...keys: string[]) =>
	keys.filter((key) => {
		const entry = matcher(text)(line(key));
		expect(entry === null || asText(entry.key) === key).toBe(true);
		return entry !== null;
	});

it('finds text anywhere in a key, ignoring case', () => {
	const keys = ['config/prod/checkout/limits', 'config/prod/Check', 'user/checkout', 'user/1'];
	expect(found('Checkout', ...keys)).toEqual([keys[0], keys[2]]);
	expect(found('/1', ...keys)).toEqual(['user/1']);
});

it('compares only the key, and characters that JSON escapes', () => {
	expect(found('version', 'user/1')).toEqual([]);
	expect(found('a"b\\', 'x/a"b\\c', 'x/ab')).toEqual(['x/a"b\\c']);
});

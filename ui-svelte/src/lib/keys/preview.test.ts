import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { keyParts, valuePreview } from './preview';

const entry = (value: Uint8Array, size = value.length) => ({
	key: toBytes('k'),
	value,
	size,
	create_revision: 1,
	mod_revision: 1,
	version: 1,
	lease: null
});

describe('a row of the key list', () => {
	it('splits a key into its parent and its own part', () => {
		expect(keyParts(toBytes('config/feature/x'))).toEqual({ above: 'config/feature/', own: 'x' });
		expect(keyParts(toBytes('a/b/'))).toEqual({ above: 'a/', own: 'b/' });
		expect(keyParts(toBytes('/'))).toEqual({ above: '', own: '/' });
		expect(keyParts(toBytes('../..'))).toEqual({ above: '../', own: '..' });
		expect(keyParts(Uint8Array.of(0x61, 0x2f, 0xff))).toEqual({ above: 'a/', own: '\\xff' });
	});

	it('leaves out the part that all keys of the list have in common', () => {
		const name = (key: string, prefix: string) => keyParts(toBytes(key), toBytes(prefix));
		expect(name('config/prod/db/url', 'config/')).toEqual({ above: 'prod/db/', own: 'url' });
		expect(name('config/prod', 'config/pr')).toEqual({ above: '', own: 'prod' });
		expect(name('config/', 'config/')).toEqual({ above: '', own: 'config/' });
		expect(name('user', 'us')).toEqual({ above: '', own: 'user' });
	});

	it('shows the start of the value as text or digits, with an ellipsis if there is more', () => {
		expect(valuePreview(entry(toBytes('a\n  b')))).toBe('a b');
		expect(valuePreview(entry(toBytes('abc'), 900))).toBe('abc…');
		expect(valuePreview(entry(toBytes('')))).toBe('(empty)');
		expect(valuePreview(entry(Uint8Array.of(0xff, 0)))).toBe('0xff 00');
		expect(valuePreview(entry(new Uint8Array(20).fill(0xff)))).toMatch(/ff …$/);
		expect(valuePreview(entry(toBytes('é'.repeat(99))))).toBe(`${'é'.repeat(80)}…`);
		expect(valuePreview(entry(toBytes(`x${'é'.repeat(99)}`)))).toBe(`x${'é'.repeat(79)}…`);
		expect(valuePreview({ ...entry(toBytes('a')), value: null })).toBe('');
	});
});

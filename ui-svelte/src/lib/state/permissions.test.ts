import { expect, test } from 'vitest';
import type { Permission } from '$lib/api/access';
import { toBytes } from '$lib/format/key';
import { covers } from './permissions';

test.each<[Omit<Permission, 'allow'>[], string, boolean]>([
	[[], '=a', false],
	[[{}], '', true],
	[[{ prefix: 'a/' }], 'a/b/', true],
	[[{ prefix: 'a/' }], 'a', false],
	[[{ prefix: 'a/' }], '', false],
	[[{ key: 'a' }], '=a', true],
	[[{ key: 'a' }], 'a', false],
	[[{ start: 'b' }], 'c', true],
	[[{ start: 'a/m', end: 'b' }, { end: 'a/m' }], 'a/', true],
	[[{ start: 'a/n', end: 'b' }, { end: 'a/m' }], 'a/', false],
	[[{ prefix: 'YS8=', key_encoding: 'base64' }], '=a/1', true]
])('%j covers %j: %s', (ranges, keys, expected) => {
	const permissions = ranges.map((range): Permission => ({ allow: 'read', ...range }));
	const wanted = keys.startsWith('=') ? { key: toBytes(keys.slice(1)) } : { prefix: toBytes(keys) };
	expect(covers(permissions, wanted)).toBe(expected);
});

import { expect, test } from 'vitest';
import { toBytes } from '$lib/format/key';
import { FOLDERS_MAX, NO_SPACE, perSecond, withPart } from './sums';

test('a small folder that continues in the next part is added up', () => {
	const folder = (name: string, bytes: number) => ({ prefix: toBytes(name), keys: 1, bytes });
	const many = Array.from({ length: 2 * FOLDERS_MAX }, (_, at) => folder(`a${at}/`, 10));
	const first = withPart(NO_SPACE, [...many, folder('z/', 1)], toBytes(''));
	const { folders, keys, bytes } = withPart(first, [folder('z/', 99)], toBytes(''));
	expect(folders[0]).toEqual({ ...folder('z/', 100), keys: 2 });
	expect([folders.length, keys, bytes]).toEqual([FOLDERS_MAX, 202, 2_100]);
});

test('each node counts by its own period', () => {
	const users = [{ name: 'ada', requests: 60, errors: 0, received_bytes: 0, sent_bytes: 0 }];
	const nodes = [60, 30].map((seconds) => ({ seconds, users, addresses: [], prefixes: [] }));
	expect(perSecond(nodes, 'users')).toMatchObject([{ name: 'ada', requests: 3 }]);
});

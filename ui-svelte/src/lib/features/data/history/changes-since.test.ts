// @vitest-environment jsdom
import { expect, it } from 'vitest';
import type { Change, Entry } from '$lib/api/kv';
import { toBytes } from '$lib/format/key';
import { added } from './changes-since.svelte';

const entry = (mod_revision: number, version: number): Entry => ({
	lease: null,
	key: toBytes('a'),
	value: null,
	size: 1,
	create_revision: 1,
	mod_revision,
	version
});
const put = (revision: number, version: number, previous: Entry | null): Change => ({
	type: 'put',
	entry: entry(revision, version),
	previous
});

it('keeps the state before the first change and after the last', () => {
	const first = added(undefined, put(7, 3, entry(4, 2)), 7, 'ada');
	const second = added(first, put(9, 4, entry(7, 3)), 9, 'ada');
	expect(second).toMatchObject({
		before: { revision: 4, version: 2 },
		after: { revision: 9, version: 4 },
		changes: 2,
		first: 7,
		last: 9,
		time: null,
		users: ['ada']
	});
	const gone: Change = {
		type: 'delete',
		key: toBytes('a'),
		mod_revision: 12,
		previous: entry(9, 4)
	};
	expect(added(second, gone, 12, 'bob')).toMatchObject({
		before: { revision: 4 },
		after: null,
		changes: 3,
		users: ['ada', 'bob']
	});
	expect(added(undefined, put(7, 1, null), 7, null)).toMatchObject({ before: null, users: [] });
});

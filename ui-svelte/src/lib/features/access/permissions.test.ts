import { readFileSync } from 'node:fs';
import { expect, it } from 'vitest';
import { encodeText } from '$lib/api/base64';
import type { Permission } from '$lib/api/access';
import { randomKeys } from '$lib/keys/random-keys';
import { parseLines, toLine } from './permissions';

type Case = { typed: string; means?: Permission[]; shown?: string; error?: string };

/** The `axon` command has the same notation, and is tested with the same table. */
const CASES: Case[] = JSON.parse(readFileSync('../tests/cases/notation.json', 'utf8'));

it.each(CASES)('reads $typed as the command does', ({ typed, means, shown = typed, error }) => {
	if (error !== undefined) {
		expect(parseLines(typed)).toContain(error);
		return;
	}
	expect(parseLines(typed)).toEqual(means);
	expect(means?.map(toLine).join(', ')).toBe(shown);
});

it('parses any permissions as it prints them', () => {
	for (const bytes of randomKeys(2_000)) {
		const { text, encoding } = encodeText(bytes);
		const shared = encoding === undefined ? {} : { key_encoding: encoding };
		const permissions: Permission[] = [
			{ allow: 'read', prefix: text, ...shared },
			{ allow: 'write', key: text, ...shared },
			{ allow: 'read', start: text, end: text, ...shared },
			{ allow: 'read', end: text, ...shared },
			{ allow: 'write' }
		];
		expect(parseLines(permissions.map(toLine).join(', '))).toEqual(permissions);
	}
});

// Checks the types of the servers' API against the JSON fixtures of the servers' own tests: the compiler
// checks the objects against the types, the tests compare them with the fixtures.

import { readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import type { History, KeyValue, Page, Problem, WatchChange } from './types';

const EXAMPLES = '../axon-server/tests/fixtures';
const example = (name: string): unknown =>
	JSON.parse(readFileSync(`${EXAMPLES}/${name}.json`, 'utf8'));

const a: KeyValue = { key: 'a', value: '..', create_revision: 3, mod_revision: 17, version: 4 };

describe("the types of the servers' API match the fixtures", () => {
	it('of keys with values', () => {
		const binary: KeyValue = {
			key: '/y8=',
			key_encoding: 'base64',
			value: 'AP8=',
			encoding: 'base64',
			create_revision: 3,
			mod_revision: 17,
			version: 4
		};
		expect(example('envelope')).toEqual(a);
		expect(example('envelope_base64')).toEqual(binary);
	});

	it('of pages, with and without prefixes', () => {
		const page: Page = { items: [a], next: 'c1.AbC', revision: 40, count: null };
		const listing: Page = {
			...page,
			prefixes: [
				{ prefix: 'a/', count: 2 },
				{ prefix: '/y8=', key_encoding: 'base64', count: 10_000, more: true }
			],
			next: null
		};
		expect(example('page')).toEqual(page);
		expect(example('listing')).toEqual(listing);
	});

	it('of histories', () => {
		const history: History = {
			versions: [{ key: 'a', mod_revision: 21, deleted: true, user: 'ada', time: 9_000 }, a],
			next: 17
		};
		expect(example('history')).toEqual(history);
	});

	it('of changes', () => {
		const changes: WatchChange[] = [
			{
				type: 'put',
				key: 'a',
				value: '1\n',
				create_revision: 18,
				mod_revision: 18,
				version: 1
			},
			{
				type: 'delete',
				key: 'b',
				mod_revision: 18,
				previous: { key: 'b', value: 'old', create_revision: 3, mod_revision: 3, version: 1 }
			}
		];
		const stream = readFileSync(`${EXAMPLES}/watch.sse`, 'utf8');
		const first = /^data: (.*)$/m.exec(stream)?.[1] ?? '';
		expect(JSON.parse(first)).toEqual({ revision: 18, changes });
	});

	it('of problems', () => {
		const problem: Problem = {
			type: 'about:blank',
			title: 'No quorum',
			status: 503,
			error: '1 of 3 voters is reachable, but 2 are needed',
			code: 'no_quorum',
			retryable: true,
			outcome: 'not_applied',
			details: { alive: 1, needed: 2, voters: 3 }
		};
		expect(example('problem')).toEqual(problem);
	});
});

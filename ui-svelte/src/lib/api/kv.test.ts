import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { ApiError } from './client';
import {
	countKeys,
	deleteKey,
	getKey,
	getPage,
	history,
	keyFields,
	prefixes,
	putKey,
	watch
} from './kv';

const fetched = vi.fn<typeof fetch>();
const bytes = (text: string) => new TextEncoder().encode(text);
const binary = new Uint8Array([0xff, 0x00, 0x2f]);
const envelope = { key: 'a', value: 'hello', create_revision: 1, mod_revision: 3, version: 2 };
const entry = {
	key: bytes('a'),
	value: bytes('hello'),
	size: 5,
	create_revision: 1,
	mod_revision: 3,
	version: 2,
	lease: null
};

function answer(body: unknown, headers: Record<string, string> = {}, status = 200): void {
	fetched.mockResolvedValueOnce(new Response(JSON.stringify(body), { status, headers }));
}

const requested = () => String(fetched.mock.lastCall?.[0]);
const headers = () => new Headers(fetched.mock.lastCall?.[1]?.headers);

beforeEach(() => void vi.stubGlobal('fetch', fetched));
afterEach(() => {
	vi.unstubAllGlobals();
	fetched.mockReset();
});

describe('a key', () => {
	it('is read together with the node that served it', async () => {
		answer(envelope, {
			'x-axon-revision': '9',
			'x-axon-served-by': 'node2',
			'x-axon-applied-index': '14'
		});
		const found = await getKey(bytes('a/ü'), { consistency: 'local', node: 'node2' });
		expect(requested()).toBe('/v1/kv/a%2F%C3%BC?consistency=local&node=node2');
		expect(headers().get('accept')).toBe('application/json');
		expect(found?.entry).toEqual(entry);
		expect(found?.read).toEqual({ revision: 9, servedBy: 'node2', appliedIndex: 14 });
	});

	it('is absent only if the response is about the key, not about the node', async () => {
		answer({ code: 'not_found', error: 'no value' }, { 'x-request-id': 'r-1' }, 404);
		expect(await getKey(bytes('a'))).toBeNull();
		answer({ code: 'not_found', error: 'there is no node "x"' }, {}, 404);
		await expect(getKey(bytes('a'), { node: 'x' })).rejects.toBeInstanceOf(ApiError);
	});

	it('may be any bytes', async () => {
		answer({ ...envelope, key: '/wAv', key_encoding: 'base64', value: '/wAv', encoding: 'base64' });
		const found = await getKey(binary);
		expect(requested()).toBe('/v1/kv/%FF%00%2F');
		expect([found?.entry.key, found?.entry.value]).toEqual([binary, binary]);
	});

	it('is previewed with the size of the whole value', async () => {
		answer({ items: [{ ...envelope, value: 'he', value_bytes: 5 }], next: null, revision: 3 });
		const found = await getKey(bytes('a'), { preview: 2 });
		expect(requested()).toBe('/v1/kv?start=a&end=a%00&limit=1&preview=2');
		expect(found?.entry).toEqual({ ...entry, value: bytes('he') });
	});

	it('is written byte for byte, with its preconditions', async () => {
		answer({ revision: 4, previous_revision: 3 });
		const put = await putKey(bytes('a'), binary, { ifMatch: 3, idempotencyKey: 'once' });
		expect(put).toEqual({ revision: 4, previous_revision: 3 });
		expect(headers().get('if-match')).toBe('"3"');
		expect(headers().get('idempotency-key')).toBe('once');
		const body = fetched.mock.lastCall?.[1]?.body as Blob;
		expect(body.size).toBe(3);
		answer({ deleted: 1, revision: 5 });
		expect(await deleteKey(bytes('a'))).toEqual({ deleted: 1, revision: 5 });
		expect(headers().get('if-match')).toBeNull();
	});

	it('keeps its expiry, unless it is new and has none', async () => {
		answer({ revision: 4, previous_revision: 3 });
		await putKey(bytes('a'), binary, { ifMatch: 3 });
		expect(requested()).toBe('/v1/kv/a?lease=keep');

		answer({ revision: 5, previous_revision: null });
		await putKey(bytes('b'), binary, { ifNoneMatch: '*' });
		expect(requested()).toBe('/v1/kv/b');
	});

	it('named "." or ".." is written in a transaction, since browsers remove it from paths', async () => {
		answer({ succeeded: true, revision: 7, results: [{ put: { mod_revision: 7, version: 1 } }] });
		await putKey(bytes('..'), bytes('x'), { ifNoneMatch: '*' });
		expect(requested()).toBe('/v1/txn');
		expect(JSON.parse(String(fetched.mock.lastCall?.[1]?.body))).toEqual({
			compare: [{ key: '..', target: 'version', op: '=', version: 0 }],
			success: [{ put: { key: '..', value: 'x' } }],
			failure: [{ get: { key: '..' } }]
		});
		answer({
			succeeded: false,
			revision: 7,
			results: [{ get: { kv: { ...envelope, key: '.' } } }]
		});
		await expect(deleteKey(bytes('.'), { ifMatch: 1 })).rejects.toMatchObject({
			status: 412,
			code: 'precondition_failed',
			outcome: 'not_applied',
			details: { current_revision: 3 }
		});
		answer({ items: [], next: null, revision: 7 });
		expect(await getKey(bytes('..'))).toBeNull();
		expect(requested()).toBe('/v1/kv?start=..&end=..%00&limit=1');
		await expect(history(bytes('..'))).rejects.toMatchObject({ code: 'no_path' });
	});

	it('has a history that includes deletes', async () => {
		const gone = { key: 'a', mod_revision: 4, deleted: true };
		answer({ versions: [gone, { ...envelope, user: 'ada', time: 9 }], next: 3 });
		expect(await history(bytes('a'), { limit: 2 })).toEqual({
			versions: [
				{ deleted: true, key: bytes('a'), mod_revision: 4, user: null, time: null },
				{ deleted: false, entry, user: 'ada', time: 9 }
			],
			next: 3
		});
	});
});

describe('keys', () => {
	it('come in pages', async () => {
		answer({ items: [envelope], next: 'c1', revision: 9, count: null });
		const page = await getPage({ prefix: bytes('a/'), limit: 2, reverse: true, cursor: 'c0' });
		expect(requested()).toBe('/v1/kv?prefix=a%2F&limit=2&cursor=c0&reverse=true');
		expect(page).toMatchObject({ items: [entry], next: 'c1', revision: 9 });
	});

	it('come grouped by prefix', async () => {
		const folders = [
			{ prefix: 'a/', count: 2 },
			{ prefix: '/wAv', key_encoding: 'base64', count: 9 }
		];
		answer({
			items: [],
			prefixes: [folders[0], { ...folders[1], more: true }],
			next: null,
			revision: 9
		});
		const { children } = await prefixes({ delimiter: bytes('/'), prefix: bytes('') });
		expect(requested()).toBe('/v1/kv?delimiter=%2F');
		expect(children).toEqual([
			{ prefix: bytes('a/'), count: 2, more: false },
			{ prefix: binary, count: 9, more: true }
		]);
	});

	it('are counted', async () => {
		answer({ items: [], next: null, revision: 9, count: 7 });
		expect(await countKeys({ prefix: bytes('a/') })).toEqual({ count: 7, revision: 9 });
		expect(requested()).toBe('/v1/kv?prefix=a%2F&count_only=true');
	});

	it('are base64 when they are not text', () => {
		expect(keyFields(binary)).toEqual({ key: '/wAv', key_encoding: 'base64' });
		expect(keyFields(bytes('\u{feff}ü'))).toEqual({ key: '\u{feff}ü' });
	});
});

describe('a watch', () => {
	it('reports changes, and why it ended', async () => {
		const put = { type: 'put', ...envelope, previous: { ...envelope, value: 'old' } };
		const gone = { type: 'delete', key: 'b', mod_revision: 3 };
		const compacted = { code: 'compacted', error: 'gone', status: 410, retryable: false };
		const text = [
			`event: change\nid: 3\ndata: ${JSON.stringify({ revision: 3, changes: [put, gone] })}\n\n`,
			'event: progress\nid: 4\ndata: {"revision":4}\n\n',
			'event: resync\nid: 9\ndata: {"from":5,"to":9}\n\n',
			`event: error\ndata: ${JSON.stringify(compacted)}\n\n`
		].join('');
		fetched.mockResolvedValueOnce(new Response(text));
		const received: unknown[] = [];
		await new Promise<void>((done) => {
			watch(
				{ prefix: bytes('x/'), from: 3, initial: true },
				{
					onchange: (revision, changes) => received.push(revision, changes),
					onprogress: (revision) => received.push(revision),
					onresync: (from, to) => received.push([from, to]),
					onbreak: (error, retryAt) => {
						received.push(error?.code, retryAt);
						done();
					}
				}
			);
		});
		expect(requested()).toBe('/v1/watch?prefix=x%2F&from=3&initial=true');
		const previous = { ...entry, value: bytes('old'), size: 3 };
		expect(received).toEqual([
			3,
			[
				{ type: 'put', entry, previous },
				{ type: 'delete', key: bytes('b'), mod_revision: 3, previous: null }
			],
			4,
			[5, 9],
			'compacted',
			null
		]);
	});
});

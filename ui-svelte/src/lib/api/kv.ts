// Keys and values. The interface is bytes; only this module knows how they are encoded.

import { backOff } from './backoff';
import { decodeText, encodeText, toBase64 } from './base64';
import { ApiError, parse, percentEncode, randomId, raw, request } from './client';
import { sse, type Closable } from './sse';
import type {
	Delete,
	Folder,
	History,
	HistoryEntry,
	KeyValue,
	Page,
	Problem,
	Put,
	WatchChange
} from './types';

/** `local` returns what one node has applied: it may be stale, and it works without a leader. */
export type Consistency = 'linearizable' | 'local';

export interface ReadOptions {
	consistency?: Consistency | undefined;
	/** Reads the store as of this revision. */
	revision?: number | undefined;
	/** The node that serves the read. Default: the leader, or else the most up-to-date node. */
	node?: string | undefined;
}

export interface Range {
	prefix?: Uint8Array | undefined;
	start?: Uint8Array | undefined;
	end?: Uint8Array | undefined;
}

export interface PageQuery extends Range, ReadOptions {
	limit?: number | undefined;
	cursor?: string | undefined;
	reverse?: boolean | undefined;
	keysOnly?: boolean | undefined;
	/** Skips the keys of locks and elections, as a range delete does. */
	skipLocks?: boolean | undefined;
	/** The most bytes of each value to return. */
	preview?: number | undefined;
}

export interface Entry {
	key: Uint8Array;
	/** null: not requested. Shorter than `size` if it is a preview. */
	value: Uint8Array | null;
	/** The size of the whole value in bytes; null: not requested. */
	size: number | null;
	create_revision: number;
	mod_revision: number;
	version: number;
	/** The lease that deletes the key when it ends. */
	lease: string | null;
	/** For a key with a time to live: its deadline, in milliseconds since 1970. */
	expires_at?: number | undefined;
	/** The lock or the election whose queue the key is in. */
	queue?: Uint8Array | undefined;
}

/** Which node served a read, and how up to date it was. */
export interface ReadInfo {
	revision: number | null;
	servedBy: string | null;
	/** For local reads: the last log index that the node had applied. */
	appliedIndex: number | null;
}

export interface EntryPage {
	items: Entry[];
	next: string | null;
	revision: number;
	read: ReadInfo;
}

export interface Child {
	prefix: Uint8Array;
	count: number;
	/** Counting stopped at `count`: there may be more keys. */
	more: boolean;
}

export interface ChildPage {
	/** The prefixes of one level, in key order. */
	children: Child[];
	items: Entry[];
	next: string | null;
	revision: number;
}

/** A version of a key. `user` and `time`: who wrote it, and when; null: unknown. */
export type Version = { user: string | null; time: number | null } & (
	{ deleted: false; entry: Entry } | { deleted: true; key: Uint8Array; mod_revision: number }
);

const KV = '/v1/kv';

// Browsers remove the segments `.` and `..` from URLs, even when they are percent-encoded. Requests for
// these two keys use a transaction or a range instead of a path.
export const hasNoPath = (key: Uint8Array) => /^\.\.?$/.test(encodeText(key).text);

function noPath(what: string): ApiError {
	const message = `Browsers cannot ${what} of the keys "." and "..".`;
	return new ApiError({ status: 0, code: 'no_path', message });
}

const keyPath = (key: Uint8Array) => `${KV}/${percentEncode(key)}`;

const DIGITS = /^\d+$/;

function numberOf(header: string | null): number | null {
	return header !== null && DIGITS.test(header) ? Number(header) : null;
}

function readOf(headers: Headers): ReadInfo {
	return {
		revision: numberOf(headers.get('x-axon-revision')),
		servedBy: headers.get('x-axon-served-by'),
		appliedIndex: numberOf(headers.get('x-axon-applied-index'))
	};
}

/** Whether the key has a lease or a deadline. */
export function expires(entry: Entry | null | undefined): boolean {
	return Boolean(entry?.lease ?? entry?.expires_at);
}

function entryOf(wire: KeyValue): Entry {
	const value = wire.value === undefined ? null : decodeText(wire.value, wire.encoding);
	const key = decodeText(wire.key, wire.key_encoding);
	return {
		key,
		value,
		size: wire.value_bytes ?? value?.length ?? null,
		create_revision: wire.create_revision,
		mod_revision: wire.mod_revision,
		version: wire.version,
		lease: wire.lease ?? null,
		expires_at: wire.expires_at,
		queue: wire.queue_bytes ? key.slice(0, wire.queue_bytes) : undefined
	};
}

function rangeQuery({ prefix, start, end }: Range) {
	return { prefix: prefix?.length === 0 ? undefined : prefix, start, end };
}

function pageQuery(query: PageQuery) {
	const { limit, cursor, reverse, preview, consistency, revision, node } = query;
	const flags = {
		reverse: reverse === true ? true : undefined,
		keys_only: query.keysOnly === true ? true : undefined,
		skip_locks: query.skipLocks === true ? true : undefined
	};
	const rest = { limit, cursor, preview, consistency, revision, node };
	return { ...rangeQuery(query), ...rest, ...flags };
}

export async function getPage(query: PageQuery, signal?: AbortSignal): Promise<EntryPage> {
	const response = await raw('GET', KV, { query: pageQuery(query), signal });
	const page = await parse<Page>('GET', response);
	const { next, revision } = page;
	return { items: page.items.map(entryOf), next, revision, read: readOf(response.headers) };
}

/** Lists one level of the key tree: the keys under `prefix`, grouped up to the next `delimiter`. */
export async function prefixes(
	query: Omit<PageQuery, 'start' | 'end'> & { delimiter: Uint8Array },
	signal?: AbortSignal
): Promise<ChildPage> {
	const params = { ...pageQuery(query), delimiter: query.delimiter };
	const page = await request<Page>('GET', KV, { query: params, signal });
	const { next, revision } = page;
	return {
		children: (page.prefixes ?? []).map(childOf),
		items: page.items.map(entryOf),
		next,
		revision
	};
}

function childOf({ prefix, key_encoding, count, more }: Folder): Child {
	return { prefix: decodeText(prefix, key_encoding), count, more: more ?? false };
}

export interface Count {
	count: number;
	revision: number;
}

export async function countKeys(
	query: Range & ReadOptions & Pick<PageQuery, 'skipLocks'> = {},
	signal?: AbortSignal
): Promise<Count> {
	const params = { ...pageQuery(query), count_only: true };
	const { count, revision } = await request<Page>('GET', KV, { query: params, signal });
	return { count: count ?? 0, revision };
}

export interface ExportedLines {
	/** JSON lines: a key with its value per line. */
	body: ReadableStream<Uint8Array<ArrayBuffer>>;
	read: ReadInfo;
}

/** Streams all keys of a range, as of one revision. */
export async function exportLines(
	query: Range & ReadOptions & Pick<PageQuery, 'keysOnly' | 'skipLocks'>,
	signal: AbortSignal
): Promise<ExportedLines> {
	const headers = { accept: 'application/x-ndjson' };
	const response = await raw('GET', KV, { query: pageQuery(query), headers, signal });
	return { body: response.body ?? new Blob([]).stream(), read: readOf(response.headers) };
}

/** Streams all keys of a range without their values, as text with one JSON object per line. */
export async function keyLines(
	query: Range & ReadOptions,
	signal: AbortSignal
): Promise<ReadableStream<string>> {
	const { body } = await exportLines({ ...query, keysOnly: true }, signal);
	return body.pipeThrough(new TextDecoderStream());
}

export const parseKeyLine = (line: string): Entry => entryOf(JSON.parse(line) as KeyValue);

export interface Found {
	entry: Entry;
	read: ReadInfo;
}

/** Reads a key; null if it is absent. `preview` limits the bytes of the value. */
export async function getKey(
	key: Uint8Array,
	{ preview, ...options }: ReadOptions & { preview?: number | undefined } = {},
	signal?: AbortSignal
): Promise<Found | null> {
	if (preview !== undefined || hasNoPath(key)) {
		const { items, read } = await getPage({ ...only(key), ...options, preview }, signal);
		return items[0] ? { entry: items[0], read } : null;
	}
	const headers = { accept: 'application/json' };
	try {
		const response = await raw('GET', keyPath(key), { query: { ...options }, headers, signal });
		const entry = entryOf(await parse<KeyValue>('GET', response));
		return { entry, read: readOf(response.headers) };
	} catch (error) {
		if (isAbsent(error)) return null;
		throw error;
	}
}

// An unknown node and an unknown path are "not found" as well, but only nodes send a request id.
function isAbsent(error: unknown): boolean {
	return error instanceof ApiError && error.code === 'not_found' && error.requestId !== null;
}

/** The range that contains only this key. */
function only(key: Uint8Array): Range & { limit: number } {
	const end = new Uint8Array(key.length + 1);
	end.set(key);
	return { start: key, end, limit: 1 };
}

export interface PutOptions {
	/** Write only if this revision was the last to modify the key. */
	ifMatch?: number | undefined;
	/** Write only if the key is absent. */
	ifNoneMatch?: '*' | undefined;
	/** Requests with the same idempotency key are applied once. */
	idempotencyKey?: string | undefined;
	/** A new time to live in seconds, or 0 for none. Default: the key keeps its expiry. */
	ttl?: number | undefined;
	/** The lease to attach the key to instead. */
	lease?: string | undefined;
	/** The deadline to give the key instead. */
	expires_at?: number | undefined;
}

function conditions({ ifMatch, ifNoneMatch, idempotencyKey }: PutOptions): Record<string, string> {
	return {
		...(ifMatch === undefined ? {} : { 'if-match': `"${ifMatch}"` }),
		...(ifNoneMatch === undefined ? {} : { 'if-none-match': ifNoneMatch }),
		...(idempotencyKey === undefined ? {} : { 'idempotency-key': idempotencyKey })
	};
}

export async function putKey(
	key: Uint8Array,
	value: Uint8Array,
	options: PutOptions = {}
): Promise<Put> {
	const { ttl, expires_at, lease = 'keep' } = options;
	const expiry = expires_at === undefined ? { lease } : { expires_at };
	const hasNothingToKeep = options.ifNoneMatch && expires_at === undefined && lease === 'keep';
	const keep = ttl === undefined && !hasNothingToKeep ? expiry : {};
	if (hasNoPath(key)) {
		if (ttl) throw noPath('set the time to live');
		const done = await changeOne(
			key,
			{ put: { ...keyFields(key), ...valueFields(value), ...keep } },
			options
		);
		return { revision: done.revision, previous_revision: null };
	}
	// A copy, since the caller may change the bytes while they are sent.
	const body = new Blob([value.slice()], { type: 'application/octet-stream' });
	return request('PUT', keyPath(key), {
		body,
		query: ttl ? { ttl } : keep,
		headers: conditions(options)
	});
}

export async function deleteKey(
	key: Uint8Array,
	options: Pick<PutOptions, 'ifMatch' | 'idempotencyKey'> = {}
): Promise<Delete> {
	if (hasNoPath(key)) {
		const { revision, results } = await changeOne(key, { delete: keyFields(key) }, options);
		const result = results[0];
		return { revision, deleted: result && 'delete' in result ? result.delete.deleted : 0 };
	}
	return request('DELETE', keyPath(key), { headers: conditions(options) });
}

/** Deletes the key of a lock's holder or waiter, which `deleteKey` refuses to do. */
export function breakLock(
	key: Uint8Array,
	options: Pick<PutOptions, 'ifMatch' | 'idempotencyKey'>
): Promise<{ revision: number }> {
	const start = toBase64(key);
	const end = toBase64(Uint8Array.of(...key, 0));
	const op: TxnOp = { delete_range_with_locks: { start, end, key_encoding: 'base64' } };
	return changeOne(key, op, options);
}

/** Deletes the keys with a prefix under one revision. Too many keys are `too_large`. */
export function deletePrefix(
	prefix: Uint8Array,
	options: Pick<PutOptions, 'idempotencyKey'> = {}
): Promise<Delete> {
	const query = prefix.length === 0 ? { confirm: 'all' } : { prefix };
	return request('DELETE', KV, { query, headers: conditions(options) });
}

export interface HistoryPage {
	/** Newest first. */
	versions: Version[];
	/** `before` of the next page; null: this is the last page. */
	next: number | null;
}

export async function history(
	key: Uint8Array,
	query: { limit?: number | undefined; before?: number | undefined } & Omit<
		ReadOptions,
		'revision'
	> = {},
	signal?: AbortSignal
): Promise<HistoryPage> {
	if (hasNoPath(key)) throw noPath('request the history');
	const path = `/v1/history/${percentEncode(key)}`;
	const { versions, next } = await request<History>('GET', path, { query: { ...query }, signal });
	return { versions: versions.map(versionOf), next };
}

function versionOf(wire: HistoryEntry): Version {
	const [user, time] = [wire.user ?? null, wire.time ?? null];
	if (!('deleted' in wire)) return { deleted: false, entry: entryOf(wire), user, time };
	const { key, key_encoding, mod_revision } = wire;
	return { deleted: true, key: decodeText(key, key_encoding), mod_revision, user, time };
}

// Transactions, in the JSON of the API.

export interface TxnBody {
	compare: TxnCompare[];
	success: TxnOp[];
	failure?: TxnOp[];
}

interface KeyFields {
	key: string;
	key_encoding?: 'base64';
}

interface ValueFields {
	value: string;
	encoding?: 'base64';
}

export type TxnCompare = KeyFields & { op: '=' | '!=' | '<' | '>' } & (
		| { target: 'version'; version: number }
		| { target: 'create_revision'; create_revision: number }
		| { target: 'mod_revision'; mod_revision: number }
		| ({ target: 'value' } & ValueFields)
	);

export type TxnOp =
	| { get: KeyFields }
	| { put: KeyFields & ValueFields & { lease?: string; expires_at?: number } }
	| { delete: KeyFields }
	| { delete_range: { prefix: string; key_encoding?: 'base64' } }
	| { delete_range_with_locks: { start: string; end: string; key_encoding: 'base64' } }
	| { txn: TxnBody };

export type TxnResult =
	| { get: { kv: KeyValue | null } }
	| { put: { mod_revision: number; version: number } }
	| { delete: { deleted: number } }
	| { delete_range: { deleted: number } }
	| { txn: { succeeded: boolean; results: TxnResult[] } };

export interface TxnResponse {
	succeeded: boolean;
	revision: number;
	results: TxnResult[];
}

export function keyFields(key: Uint8Array): KeyFields {
	const { text, encoding } = encodeText(key);
	return encoding ? { key: text, key_encoding: encoding } : { key: text };
}

function valueFields(value: Uint8Array): ValueFields {
	const { text, encoding } = encodeText(value);
	return encoding ? { value: text, encoding } : { value: text };
}

export const txn = (body: TxnBody, options: Pick<PutOptions, 'idempotencyKey'> = {}) =>
	request<TxnResponse>('POST', '/v1/txn', { json: body, headers: conditions(options) });

/** Changes one key in a transaction, with the preconditions and errors of the key's own path. */
async function changeOne(key: Uint8Array, op: TxnOp, options: PutOptions): Promise<TxnResponse> {
	const compare: TxnCompare[] = [];
	const fields = keyFields(key);
	if (options.ifMatch !== undefined) {
		const mod_revision = options.ifMatch;
		compare.push({ ...fields, target: 'mod_revision', op: '=', mod_revision });
	}
	if (options.ifNoneMatch !== undefined) {
		compare.push({ ...fields, target: 'version', op: '=', version: 0 });
	}
	const body = { compare, success: [op], failure: [{ get: fields }] };
	// The compares replace the precondition headers.
	const response = await txn(body, { idempotencyKey: options.idempotencyKey });
	if (response.succeeded) return response;
	const found = response.results[0];
	const current = found && 'get' in found ? (found.get.kv?.mod_revision ?? null) : null;
	throw new ApiError({
		status: 412,
		code: 'precondition_failed',
		message:
			current === null
				? 'the key does not exist'
				: `the key was last modified at revision ${current}`,
		outcome: 'not_applied',
		details: { current_revision: current }
	});
}

// Watching.

export type Change =
	| { type: 'put'; entry: Entry; previous: Entry | null }
	| { type: 'delete'; key: Uint8Array; mod_revision: number; previous: Entry | null };

export interface WatchQuery extends Range {
	key?: Uint8Array | undefined;
	/** The first revision to report. Default: only new changes. */
	from?: number | undefined;
	/** Report the existing keys first. */
	initial?: boolean | undefined;
	/** Include the previous version of each key. */
	previous?: boolean | undefined;
	/** Include who made each change. */
	user?: true | undefined;
	/** Include when each change was made. */
	time?: true | undefined;
	/** The seconds between reports of progress while nothing changes. */
	progress?: number | undefined;
	node?: string | undefined;
}

export interface WatchHandlers {
	/** The changes of one revision, in key order. `user` and `time`: null if unknown. */
	onchange: (revision: number, changes: Change[], user: string | null, time: number | null) => void;
	/** Everything up to this revision has been reported. */
	onprogress?: (revision: number) => void;
	/** The changes of the revisions `from` to `to` were compacted, or are too large to be reported. */
	onresync?: (from: number, to: number) => void;
	onopen?: () => void;
	/** The connection broke. The next attempt is at `retryAt`; null: there is none. */
	onbreak?: (error: ApiError | null, retryAt: number | null) => void;
}

/** Watches for changes. Reconnects by itself and resumes after the last reported revision. */
export function watch(query: WatchQuery, handlers: WatchHandlers): Closable {
	const { key, from, initial, previous, user, time, progress, node } = query;
	const flags = {
		initial: initial === true ? true : undefined,
		previous: previous === true ? true : undefined
	};
	const params = { ...rangeQuery(query), key, from, user, time, progress, node, ...flags };
	let ended: ApiError | null = null;
	return sse(
		'/v1/watch',
		{ query: params },
		{
			onopen: () => handlers.onopen?.(),
			onmessage({ event, data }) {
				if (event === 'error') ended = errorOf(JSON.parse(data) as Problem);
				else dispatch(event, data, handlers);
			},
			onbreak(error, attempt, retryMs) {
				const reason = error ?? ended;
				ended = null;
				const wait = backOff(reason, attempt, retryMs);
				handlers.onbreak?.(reason, wait === null ? null : Date.now() + wait);
				return wait;
			}
		}
	);
}

function dispatch(event: string, data: string, handlers: WatchHandlers): void {
	const body = JSON.parse(data) as {
		revision: number;
		user?: string;
		time?: number;
		changes: WatchChange[];
		from: number;
		to: number;
	};
	if (event === 'change') {
		handlers.onchange(
			body.revision,
			body.changes.map(changeOf),
			body.user ?? null,
			body.time ?? null
		);
	}
	if (event === 'progress') handlers.onprogress?.(body.revision);
	if (event === 'resync') handlers.onresync?.(body.from, body.to);
}

function changeOf(wire: WatchChange): Change {
	const previous = wire.previous ? entryOf(wire.previous) : null;
	if (wire.type === 'put') return { type: 'put', entry: entryOf(wire), previous };
	const { key, key_encoding, mod_revision } = wire;
	return { type: 'delete', key: decodeText(key, key_encoding), mod_revision, previous };
}

function errorOf({ status, code, error, retryable, details }: Problem): ApiError {
	return new ApiError({ status, code, message: error, retryable, details });
}

export type { Closable };

/** Returns a new idempotency key. */
export function newIdempotencyKey(): string {
	return `ui-${randomId()}`;
}

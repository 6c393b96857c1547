// A client for Axon, with failover, locks, elections and live configuration.
//
// Copy this file into your project. It needs Node.js 20 or later, and no packages. Calls on one
// client can run concurrently. All durations are in seconds. In text, a byte that is not UTF-8 is
// one of the lone surrogates U+DC80 to U+DCFF, so it is written back unchanged.

import { isUtf8 } from 'node:buffer';
import { randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { readFileSync } from 'node:fs';
import * as http from 'node:http';
import * as https from 'node:https';
import { json } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';

/** How long a node may keep a call waiting before the client tries the next node. */
const SILENCE_MAX = 3;
/** A call that waits for this long probes its node, to leave a dead one much sooner. */
const PROBE_AFTER = 0.025;
/** A probe may take this long, plus three times as long as the slowest recent one. */
const PROBE_TIMEOUT = 0.125;
const PROBE_HALF_LIFE = 60;
/** The slowest upload in bytes a second. */
const UPLOAD_RATE_MIN = 65_536;
const RETRY_INTERVAL = 0.1;
/** How often `Live.updates` looks for keys that have expired during an outage. */
const EXPIRY_INTERVAL = 0.25;
const RETRYABLE_STATUSES = [408, 429, 502, 503, 504];
/** The cluster stores an idempotency key with this prefix for ten minutes, apart from your own. */
const RETRY_KEY_PREFIX = 'axon-retry-';
const RETRY_KEY_USE_MAX = 300;

const ESCAPED_BYTE = /[\udc80-\udcff]/u;
const ESCAPE_OFFSET = 0xdc00;

// These are fractions of a lock's TTL. They leave time for several renewal attempts, and make the
// holder give up shortly before the cluster can pass the lock on.
const RENEW_AFTER = 0.25;
const ATTEMPT_FOR = 0.125;
const VALID_FOR = 0.9;

export interface AxonOptions {
	/** Defaults to AXON_TOKEN. */
	token?: string;
	/** The path of the cluster's CA certificate. Defaults to AXON_CA. */
	ca?: string;
	/** How many seconds a call keeps trying. Defaults to 15. */
	timeout?: number;
	/** Prefer the endpoints in the given order. By default it is random, which spreads the load. */
	inOrder?: boolean;
}

export interface LockOptions {
	/** How many seconds the lock outlasts a holder that has died. Defaults to 10. */
	ttl?: number;
	/** How many seconds to wait before failing with the error `held`. Unlimited by default. */
	wait?: number;
	/** Cancels the wait. It has no effect once you hold the lock. */
	signal?: AbortSignal;
}

/** A change to a key. `value` is `undefined` if the key was deleted. */
export type Change = {
	key: string;
	value: string | undefined;
	isLockKey: boolean;
	/** When a key with a TTL expires, as in `Date.now()`. */
	expiresAt?: number;
};
/** The changes made in one revision, or the keys that existed when the watch started. */
export type WatchEvent = { revision: number; changes: Change[] };
export type WatchOptions = { after?: number; signal?: AbortSignal };
export type CallOptions = { idempotencyKey?: string; timeout?: number; signal?: AbortSignal };
export type TxnResult = { succeeded: boolean; revision: number; results: unknown[] };

type Work<T> = (lock: Lock) => T | Promise<T>;
type RetryOptions = CallOptions & { silence?: number };
type Outgoing = http.RequestOptions & { body?: string | Uint8Array };
type Written = { revision: number };
type QueueEntry = { token: number; lease: string };
type WireLock = { holder: QueueEntry | null; queue: QueueEntry[] };
type WireValue = { value: string; encoding?: 'base64' };
type WireChange = WireValue & {
	type: string;
	key: string;
	key_encoding?: 'base64';
	queue_bytes?: number;
	expires_at?: number;
};

/** A failed call. `code` is one of the server's error codes, or `unavailable`. */
export class AxonError extends Error {
	override readonly name = 'AxonError';
	readonly code: string;

	constructor(code: string, message: string, options?: ErrorOptions) {
		super(message, options);
		this.code = code;
	}
}

/** A client for one cluster. A call fails over between nodes, and applies a write at most once. */
export class Axon {
	#nodes: Nodes;

	/** `endpoints` defaults to AXON_ENDPOINTS. */
	constructor(endpoints: readonly string[] = [], options: AxonOptions = {}) {
		const defaults = (process.env.AXON_ENDPOINTS || '127.0.0.1:9000').split(',');
		this.#nodes = new Nodes(endpoints.length > 0 ? endpoints : defaults, options);
	}

	/** Returns the value as text, or `undefined` if the key doesn't exist. */
	async get(key: string): Promise<string | undefined> {
		const value = await this.getBytes(key);
		return value && toText(value);
	}

	/** Returns the exact value, or `undefined` if the key doesn't exist. */
	async getBytes(key: string): Promise<Buffer | undefined> {
		try {
			return decode(await this.call<WireValue>('GET', keyPath(key)));
		} catch (error) {
			// An endpoint with a wrong path prefix causes the same error code.
			if (hasCode(error, 'not_found') && !String(error).endsWith('no such path')) return undefined;
			throw error;
		}
	}

	/** Stores a value and returns the new revision. The key expires after `ttl`, if given. */
	async put(key: string, value: string | Uint8Array, { ttl }: { ttl?: number } = {}) {
		const query = ttl === undefined ? '' : `?ttl=${ttl}`;
		return (await this.call<Written>('PUT', keyPath(key) + query, value)).revision;
	}

	/** Deletes a key and returns whether it existed. */
	async delete(key: string): Promise<boolean> {
		return (await this.call<{ deleted: number }>('DELETE', keyPath(key))).deleted > 0;
	}

	/** Calls any route that returns JSON. A body other than a string or bytes is sent as JSON. */
	call<T>(method: string, path: string, body?: unknown, options: CallOptions = {}): Promise<T> {
		return this.#nodes.call(method, path, body, options);
	}

	/** Waits for a lock, holds it while `work` runs, and returns the result of `work`. */
	lock<T>(name: string, work: Work<T>, options: LockOptions = {}): Promise<T> {
		return this.elect(name, '', work, options);
	}

	/** Waits to become the leader. Works like `lock`, and also publishes `value`. */
	elect<T>(name: string, value: string, work: Work<T>, options: LockOptions = {}): Promise<T> {
		return Lock.run(this.#nodes, name, value, work, options);
	}

	/** Returns the value that an election's leader published, or `undefined` if nobody leads. */
	async leader(name: string): Promise<string | undefined> {
		const { leader } = await this.call<{ leader: WireValue | null }>('GET', electionPath(name));
		return leader ? toText(decode(leader)) : undefined;
	}

	/** Loads the keys under `prefix` into memory, and keeps them up to date. */
	live(prefix: string): Promise<Live> {
		return Live.open(this.#nodes, prefix);
	}

	/** Yields the existing keys and then every change, or the changes `after` a revision. */
	async *watch(prefix: string, options: WatchOptions = {}): AsyncGenerator<WatchEvent> {
		for await (const event of watch(this.#nodes, prefix, options)) {
			if (event.changes.length > 0) yield event;
		}
	}
}

export type { Live, Lock };

/** A lock or a leadership, renewed in the background. Once lost, it stays lost. */
class Lock {
	#nodes: Nodes;
	#name: string;
	#ttl: number;
	#lease = '';
	#token = 0;
	#holderToken?: number;
	#validUntil: number;
	#ended = new AbortController();
	#events = new EventEmitter().setMaxListeners(0);

	/** Aborted when the lock is lost or released. Pass it to work that must stop at that point. */
	readonly signal = this.#ended.signal;

	private constructor(nodes: Nodes, name: string, ttl: number) {
		if (!Number.isInteger(ttl) || ttl < 1) {
			throw new AxonError('bad_request', 'the TTL must be a positive whole number of seconds');
		}

		this.#nodes = nodes;
		this.#name = name;
		this.#ttl = ttl;
		this.#validUntil = now() + ttl * VALID_FOR;
	}

	static async run<T>(
		nodes: Nodes,
		name: string,
		value: string,
		work: Work<T>,
		options: LockOptions
	) {
		const deadline = now() + (options.wait ?? Infinity);
		for (;;) {
			options.signal?.throwIfAborted();
			const lock = new Lock(nodes, name, options.ttl ?? 10);
			try {
				if (await lock.#acquire(value, deadline, options.signal)) return await work(lock);
			} finally {
				await lock.#release();
			}
		}
	}

	/** The fencing token, which increases with each new holder. */
	get token(): number {
		return this.#token;
	}

	/** Whether you still hold the lock. Reads the clock, so it is correct after a pause. */
	get held(): boolean {
		if (this.#remaining() <= 0) {
			this.#end(new AxonError('unavailable', 'the lease was not renewed in time'));
		}
		return !this.signal.aborted;
	}

	/** Waits up to `timeout` seconds for the lock to be lost or released. Returns whether it was. */
	async waitLost(timeout = Infinity): Promise<boolean> {
		await this.#waitFor(() => false, now() + timeout);
		return !this.held;
	}

	/** Stores a value only if you still hold the lock. Otherwise throws the error `not_held`. */
	async put(key: string, value: string | Uint8Array): Promise<number> {
		const encodings = { key_encoding: 'base64', encoding: 'base64' };
		const put = { key: toBase64(key), value: toBase64(value), ...encodings };
		return (await this.txn([{ put }])).revision;
	}

	/** Applies `/v1/txn` operations atomically, with the same check as `put`. */
	async txn(operations: readonly object[]): Promise<TxnResult> {
		const lockKey = { key: toBase64(`${this.#name}/${this.#lease}`), key_encoding: 'base64' };
		const compare = [
			{ ...lockKey, op: '=', target: 'create_revision', create_revision: this.#token },
			{ ...lockKey, op: '=', target: 'lease', lease: this.#lease }
		];

		if (this.held) {
			const body = { compare, success: operations };
			const result = await this.#call<TxnResult>('POST', '/v1/txn', body);
			if (result.succeeded) return result;
			this.#end();
		}
		throw this.#lostError();
	}

	/** Waits for the lock. Returns `false` if the caller should join the queue again. */
	async #acquire(value: string, deadline: number, signal?: AbortSignal): Promise<boolean> {
		const cancel = () => this.#end();
		signal?.addEventListener('abort', cancel);

		try {
			await this.#joinQueue(value);

			// Even a caller who doesn't want to wait needs to find out who the holder is.
			await this.#waitFor(() => this.#holderToken !== undefined, Infinity);
			await this.#waitFor(() => this.#holderToken === this.#token, deadline);
			if (!this.held) throw this.signal.reason;
		} catch (error) {
			signal?.throwIfAborted();
			const isTemporary = hasCode(error, 'unavailable', 'lease_not_found', 'not_held');
			if (!isTemporary || now() >= deadline) throw error;
			process.emitWarning(`still waiting for the lock ${this.#name}: ${error}`);
			return false;
		} finally {
			signal?.removeEventListener('abort', cancel);
		}

		if (this.#holderToken === this.#token) return true;
		throw new AxonError('held', `another client holds the lock ${this.#name}`);
	}

	async #joinQueue(value: string): Promise<void> {
		const { signal } = this;

		// With `POST /v1/locks`, the node would renew the lease during the wait, so a paused node
		// would cost this client its place in the queue.
		const grant = { ttl: this.#ttl, for_lock: true };
		this.#lease = (await this.#call<{ id: string }>('POST', '/v1/leases', grant, { signal })).id;
		void this.#repeat(() => this.#renew());

		const path = `${keyPath(this.#name)}/${this.#lease}?lease=${this.#lease}`;
		this.#token = (await this.#call<Written>('PUT', path, value, { signal })).revision;
		void this.#repeat(() => this.#followQueue());

		// This aborts the signal on time even if the holder never reads `held`.
		void this.waitLost();
	}

	async #repeat(step: () => Promise<void>): Promise<void> {
		while (this.held) {
			try {
				await step();
			} catch (error) {
				if (!hasCode(error, 'unavailable', 'compacted')) this.#end(error);
			}
		}
	}

	async #renew(): Promise<void> {
		if (await this.waitLost(this.#remaining() - this.#ttl * (VALID_FOR - RENEW_AFTER))) return;

		// The cluster counts the TTL from some later moment, so the lock expires here first.
		const sentAt = now();
		await this.#call('POST', `/v1/leases/${this.#lease}/keepalive`, '', { signal: this.signal });
		if (this.held) this.#validUntil = sentAt + this.#ttl * VALID_FOR;
	}

	async #followQueue(): Promise<void> {
		// A waiter watches only the key ahead of it, so a release wakes one client instead of all.
		const lease = await this.#readQueue();
		const events = watch(this.#nodes, `${this.#name}/${lease}`, { signal: this.signal });
		let isFirst = true;

		for await (const { changes } of events) {
			// The queue may also have moved before the watch started.
			const mayHaveMoved = isFirst || changes.length > 0;
			if (mayHaveMoved && (await this.#readQueue()) !== lease) return;
			isFirst = false;
		}
	}

	/** Records the holder. Returns the lease ahead of this client's, or its own if first. */
	async #readQueue(): Promise<string> {
		const path = `/v1/locks/${quote(this.#name)}?around=${this.#token}`;
		const lock = await this.#call<WireLock>('GET', path, '', { signal: this.signal });
		const queue = lock.holder ? [lock.holder, ...lock.queue] : [];
		const position = queue.findIndex(({ token }) => token === this.#token);
		if (position < 0) throw this.#lostError();

		this.#holderToken = lock.holder?.token;
		this.#events.emit('change');
		return queue[position - 1]?.lease ?? this.#lease;
	}

	async #release(): Promise<void> {
		const timeout = Math.min(Math.max(this.#remaining(), 1), this.#nodes.timeout);
		this.#end();
		if (!this.#lease) return;

		// If the lease can't be revoked, it expires.
		await this.#call('DELETE', `/v1/leases/${this.#lease}`, '', { timeout }).catch(() => {});
	}

	#call<T>(method: string, path: string, body: unknown, options?: CallOptions): Promise<T> {
		const timeout = Math.min(this.#remaining(), this.#nodes.timeout);
		const silence = Math.min(this.#ttl * ATTEMPT_FOR, SILENCE_MAX);
		return this.#nodes.call(method, path, body, { timeout, silence, ...options });
	}

	/** Waits until `condition` is true, the deadline passes or the lock is lost. */
	async #waitFor(condition: () => boolean, deadline: number): Promise<void> {
		while (this.held && !condition()) {
			if (now() >= deadline) return;

			// The last limit keeps a very long TTL from overflowing the timer.
			const timeout = Math.min(deadline - now(), this.#remaining(), 3600);
			const timer = setTimeout(() => this.#events.emit('change'), Math.max(timeout * 1000, 1));
			await once(this.#events, 'change');
			clearTimeout(timer);
		}
	}

	#remaining(): number {
		return this.#validUntil - now();
	}

	#end(reason: unknown = this.#lostError()): void {
		this.#ended.abort(reason);
		this.#events.emit('change');
	}

	#lostError(): AxonError {
		const cause = this.signal.reason;
		return new AxonError('not_held', `the lock ${this.#name} was lost or released`, { cause });
	}
}

/** An in-memory copy of the keys under a prefix. Key names don't include the prefix. */
class Live {
	#nodes: Nodes;
	#prefix: string;
	#values: ReadonlyMap<string, string> = new Map();
	#deadlines = new Map<string, number>();
	#nextDeadline = Infinity;
	#freshUntil = -Infinity;
	#closed = new AbortController();
	#events = new EventEmitter().setMaxListeners(0);

	private constructor(nodes: Nodes, prefix: string) {
		this.#nodes = nodes;
		this.#prefix = prefix;
	}

	static async open(nodes: Nodes, prefix: string): Promise<Live> {
		const live = new Live(nodes, prefix);
		void live.#follow(await live.#load());
		return live;
	}

	/** An immutable snapshot of the latest values, all from the same revision. */
	get values(): ReadonlyMap<string, string> {
		if (Date.now() >= this.#nextDeadline && this.stale) this.#dropExpired();
		return this.#values;
	}

	/** Whether the values may be out of date, because no node has confirmed them recently. */
	get stale(): boolean {
		return this.#closed.signal.aborted || now() > this.#freshUntil;
	}

	/** Yields the values now, and whenever they change. A slow reader skips to the latest. */
	async *updates(): AsyncGenerator<ReadonlyMap<string, string>> {
		let seen;
		while (!this.#closed.signal.aborted) {
			if (seen === this.values) {
				const timer = setTimeout(() => this.#events.emit('change'), EXPIRY_INTERVAL * 1000);
				await once(this.#events, 'change');
				clearTimeout(timer);
			} else {
				seen = this.#values;
				yield seen;
			}
		}
	}

	/** Stops following changes, and ends `updates`. An open view keeps the process running. */
	close(): void {
		this.#closed.abort();
		this.#events.emit('change');
	}

	async #load(): Promise<AsyncIterable<WatchEvent>> {
		// A watch starts with a linearizable read, so reloading never brings back older values.
		const events = watch(this.#nodes, this.#prefix, { signal: this.#closed.signal });
		this.#apply(new Map(), (await events.next()).value.changes);
		return events;
	}

	async #follow(events?: AsyncIterable<WatchEvent>): Promise<void> {
		for (;;) {
			try {
				events ??= await this.#load();
				for await (const { changes } of events) {
					if (changes.length > 0) this.#apply(new Map(this.#values), changes);
					this.#freshUntil = now() + SILENCE_MAX;
				}
			} catch (error) {
				if (this.#closed.signal.aborted) return;
				if (events) process.emitWarning(`reloading the live view of ${this.#prefix}: ${error}`);
				events = undefined;
				this.#freshUntil = -Infinity;
				await sleep(1);
			}
		}
	}

	#apply(values: Map<string, string>, changes: Change[]): void {
		if (values.size === 0) this.#deadlines.clear();
		for (const { key, value, isLockKey, expiresAt } of changes) {
			const name = key.slice(this.#prefix.length);
			if (value === undefined || isLockKey) values.delete(name);
			else values.set(name, value);

			if (expiresAt === undefined) this.#deadlines.delete(name);
			else this.#deadlines.set(name, expiresAt);
			this.#nextDeadline = Math.min(this.#nextDeadline, expiresAt ?? Infinity);
		}

		this.#freshUntil = now() + SILENCE_MAX;
		if (isDeepStrictEqual(values, this.#values)) return;
		this.#values = values;
		this.#events.emit('change');
	}

	#dropExpired(): void {
		const time = Date.now();
		const kept = new Map(this.#values);
		this.#nextDeadline = Infinity;
		for (const [name, deadline] of this.#deadlines) {
			if (deadline <= time) kept.delete(name);
			else this.#nextDeadline = Math.min(this.#nextDeadline, deadline);
		}
		if (kept.size < this.#values.size) this.#values = kept;
	}
}

/** Like `Axon.watch`, but also yields an empty event every second while nothing changes. */
async function* watch(
	nodes: Nodes,
	prefix: string,
	{ after, signal }: WatchOptions
): AsyncGenerator<WatchEvent, never> {
	for (;;) {
		const start = after === undefined ? 'initial=true' : `from=${after + 1}`;
		const path = `/v1/watch?prefix=${quote(prefix)}&progress=1&${start}`;
		const { url, lines } = await nodes.stream(path, signal);
		let changes: Change[] = [];

		for await (const line of lines) {
			const event: { type: string; revision: number; changes?: WireChange[] } = JSON.parse(line);
			if (event.type === 'resync') throw new AxonError('compacted', 'the watch has missed changes');
			if (event.type === 'error') break; // If the error is permanent, reconnecting throws it.

			// The existing keys arrive in parts, and are complete at the first `progress`.
			for (const entry of event.changes ?? []) changes.push(toChange(entry));
			if (after !== undefined || event.type === 'progress') {
				after = event.revision;
				yield { revision: after, changes };
				changes = [];
			}
		}

		signal?.throwIfAborted();
		nodes.skip(url);
		await sleep(RETRY_INTERVAL);
	}
}

/** Sends requests to one node until it fails, and then to the next. */
class Nodes {
	readonly timeout: number;
	#urls: string[];
	#ca?: Buffer;
	#credentials: Record<string, string>;
	#slowestProbe = { took: 0, ended: now() };
	/** The running probe of each node, which all its calls share. */
	#probes = new Map<string, Promise<boolean>>();

	constructor(endpoints: readonly string[], options: AxonOptions) {
		const token = (options.token ?? process.env.AXON_TOKEN)?.trim();
		const ca = options.ca ?? process.env.AXON_CA;
		if (token && /[^ -~]/.test(token)) {
			throw new TypeError('the token must be one line of printable ASCII characters');
		}

		this.timeout = options.timeout ?? 15;
		this.#urls = endpoints
			.map((endpoint) => ({ endpoint, rank: options.inOrder ? 0 : Math.random() }))
			.sort((one, other) => one.rank - other.rank)
			.map(({ endpoint }) => toUrl(endpoint.trim(), ca));
		this.#credentials = token ? { authorization: `Bearer ${token}` } : {};
		if (ca) this.#ca = readFileSync(ca);
	}

	skip(url: string): void {
		// Concurrent calls that fail on the same node must move on by only one node.
		if (this.#urls[0] === url) this.#urls = [...this.#urls.slice(1), url];
	}

	call<T>(method: string, path: string, data: unknown = '', options: RetryOptions): Promise<T> {
		const headers: Record<string, string> = { ...this.#credentials, accept: 'application/json' };

		// All attempts share one idempotency key, so a write is applied only once.
		let { timeout = this.timeout } = options;
		if (method !== 'GET') {
			headers['idempotency-key'] = options.idempotencyKey ?? RETRY_KEY_PREFIX + randomUUID();
			if (options.idempotencyKey === undefined) timeout = Math.min(timeout, RETRY_KEY_USE_MAX);
		}

		const isRaw = typeof data === 'string' || data instanceof Uint8Array;
		const body = isRaw ? toBytes(data) : JSON.stringify(data);
		if (!isRaw) headers['content-type'] = 'application/json';

		const outgoing = { method, path, headers, body, signal: options.signal };
		let isInDoubt = false;
		return this.#retry({ ...options, timeout }, async (url, limit) => {
			try {
				return (await json(await this.#open(url, outgoing, limit))) as T;
			} catch (cause) {
				// The cluster doesn't remember a rejection, so an earlier attempt may still be applied.
				if (cause instanceof AxonError && isInDoubt) {
					const message = `the write may have been applied: ${cause.message}`;
					throw new AxonError('unavailable', message, { cause });
				}
				isInDoubt ||= method !== 'GET' && !wasNotDelivered(cause);
				throw cause;
			}
		});
	}

	stream(path: string, signal?: AbortSignal) {
		const accept = 'application/x-ndjson';
		const outgoing = { path, headers: { ...this.#credentials, accept }, signal };
		return this.#retry({ signal }, async (url, limit) => {
			return { url, lines: readLines(await this.#open(url, outgoing, limit)) };
		});
	}

	async #retry<T>(options: RetryOptions, attempt: (url: string, limit: number) => Promise<T>) {
		const { timeout = this.timeout, silence = SILENCE_MAX, signal } = options;
		const started = now();
		const failures = new Map<string, string>();

		for (let elapsed = 0; elapsed < timeout; elapsed = now() - started) {
			const url = this.#urls[0]!;
			try {
				// Later attempts get more time, in case the cluster is slow rather than down.
				return await attempt(url, Math.min(Math.max(silence, elapsed / 2), timeout - elapsed));
			} catch (error) {
				signal?.throwIfAborted();
				if (error instanceof AxonError || error instanceof TypeError) throw error;
				failures.set(url, `; ${url}: ${error}`);
			}

			this.skip(url);
			if (failures.has(this.#urls[0]!)) await sleep(RETRY_INTERVAL);
		}

		const reasons = [...failures.values()].join('');
		throw new AxonError('unavailable', `no node completed the request in time${reasons}`);
	}

	// This doesn't use `fetch`, which has no options for a CA or an idle timeout.
	#request(url: string, target: Omit<Outgoing, 'signal' | 'body'>, limit: number) {
		// The path is appended after parsing, because `URL` would resolve a key such as `..`.
		const { protocol, pathname } = new URL(url);
		const path = pathname.replace(/\/$/, '') + target.path;
		const options = { ...target, path, ca: this.#ca, timeout: Math.ceil(limit * 1000) };
		return (protocol === 'https:' ? https : http).request(url, options);
	}

	/** Reports whether a node leaves the cheapest request unanswered for much longer than usual. */
	async #isSilent(url: string): Promise<boolean> {
		const started = now();
		const { took, ended } = this.#slowestProbe;
		const slowest = took * 0.5 ** ((started - ended) / PROBE_HALF_LIFE);

		const limit = PROBE_TIMEOUT + 3 * slowest;
		const request = this.#request(url, { path: '/livez', headers: {} }, limit);
		const isSilent = await new Promise<boolean>((resolve) => {
			request.on('response', (response) => {
				response.resume();
				resolve(false);
			});
			// If this process was busy, the response is read before the next immediate.
			request.on('timeout', () => setImmediate(resolve, true));
			// A node that shuts down still completes its calls.
			request.on('error', () => resolve(false)).end();
		});
		if (isSilent) request.destroy();

		if (now() - started > slowest) this.#slowestProbe = { took: now() - started, ended: now() };
		this.#probes.delete(url);
		return isSilent;
	}

	async #open(url: string, { signal, body, ...target }: Outgoing, limit: number) {
		signal?.throwIfAborted();
		const request = this.#request(url, target, limit);

		// The listener must not outlive the request, because another call may reuse the socket.
		const cancel = () => request.destroy();
		signal?.addEventListener('abort', cancel);
		request.on('close', () => signal?.removeEventListener('abort', cancel));
		request.on('timeout', () => request.destroy(new Error('timed out')));

		// A probe would wait behind an upload.
		const probeAfter = PROBE_AFTER + (body?.length ?? 0) / UPLOAD_RATE_MIN;
		let isWaiting = true;
		const probing = setTimeout(async () => {
			if (!this.#probes.has(url)) this.#probes.set(url, this.#isSilent(url));
			if ((await this.#probes.get(url)) && isWaiting) request.destroy(new Error('timed out'));
		}, probeAfter * 1000);

		const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
			request.on('response', resolve).on('error', reject).end(body);
		}).finally(() => {
			isWaiting = false;
			clearTimeout(probing);
		});
		const status = response.statusCode ?? 0;
		if (status < 300) return response;

		if (response.headers['content-type'] !== 'application/problem+json') {
			response.destroy();
			throw new Error(`HTTP status ${status}`); // The response came from a proxy.
		}
		const problem = (await json(response)) as { code: string; error: string };
		if (RETRYABLE_STATUSES.includes(status)) throw new Error(problem.error, { cause: status });
		throw new AxonError(problem.code, problem.error);
	}
}

/** Reports whether an attempt has failed before a node could act on it. */
function wasNotDelivered(error: unknown): boolean {
	const { cause, syscall, code } = error as NodeJS.ErrnoException;
	const isNotConnected =
		syscall === 'connect' || syscall === 'getaddrinfo' || code === 'ECONNREFUSED';
	return isNotConnected || cause === 408 || cause === 429;
}

/** Yields complete lines until the connection ends, breaks or times out. */
async function* readLines(response: http.IncomingMessage): AsyncGenerator<string> {
	let partial = '';
	try {
		for await (const chunk of response.setEncoding('utf8')) {
			const lines: string[] = chunk.split('\n');
			lines[0] = partial + lines[0];
			partial = lines.pop() ?? '';
			yield* lines;
		}
	} catch {
		// The caller reconnects regardless of how the stream ended.
	}
}

/** Completes an address. It uses TLS by default, unless it is local and there is no CA. */
function toUrl(endpoint: string, ca?: string): string {
	const address = endpoint.replace(/\/+$/, '');
	if (address.includes('://')) return address;

	const [host = '', ...path] = address.split('/');
	const withPort = /:\d+$/.test(host) ? host : `${host}:9000`;
	const isLocal = /^(localhost|127(\.\d+){3}|\[::1\]):\d+$/.test(withPort);
	return [`${isLocal && !ca ? 'http' : 'https'}://${withPort}`, ...path].join('/');
}

function toChange(entry: WireChange): Change {
	const key = toText(Buffer.from(entry.key, entry.key_encoding));
	const value = entry.type === 'put' ? toText(decode(entry)) : undefined;
	const change = { key, value, isLockKey: entry.queue_bytes !== undefined };
	return entry.expires_at === undefined ? change : { ...change, expiresAt: entry.expires_at };
}

function toText(bytes: Buffer): string {
	if (isUtf8(bytes)) return bytes.toString();

	const text = Buffer.alloc(2 * bytes.length);
	let end = 0;
	for (let at = 0; at < bytes.length; ) {
		const byte = bytes[at]!;
		const length = byte < 0xe0 ? 2 : byte < 0xf0 ? 3 : 4;
		const maySpan = byte >= 0xc2 && (bytes[at + 1] ?? 0) >> 6 === 0b10;

		if (maySpan && isUtf8(bytes.subarray(at, at + length))) {
			end += text.write(bytes.toString('utf8', at, at + length), end, 'utf16le');
			at += length;
		} else {
			end = text.writeUInt16LE(byte < 0x80 ? byte : ESCAPE_OFFSET + byte, end);
			at += 1;
		}
	}
	return text.toString('utf16le', 0, end);
}

function toBytes(data: string | Uint8Array): Buffer {
	if (typeof data !== 'string' || !ESCAPED_BYTE.test(data)) return Buffer.from(data);

	const bytes = Buffer.alloc(Buffer.byteLength(data));
	let end = 0;
	for (const character of data) {
		const code = character.charCodeAt(0);
		const isByte = code < 0x80 || ESCAPED_BYTE.test(character);
		if (isByte) bytes[end++] = code & 0xff;
		else end += bytes.write(character, end);
	}
	return bytes.subarray(0, end);
}

function quote(text: string): string {
	const escape = (byte: string) => `%${byte.charCodeAt(0).toString(16).padStart(2, '0')}`;
	const bytes = toBytes(text).toString('latin1');
	return bytes.replace(/[^\w.~-]/g, escape);
}

function hasCode(error: unknown, ...codes: string[]): boolean {
	return error instanceof AxonError && codes.includes(error.code);
}

const decode = (entry: WireValue) => Buffer.from(entry.value, entry.encoding);
const toBase64 = (data: string | Uint8Array) => toBytes(data).toString('base64');
const keyPath = (key: string) => `/v1/kv/${quote(key)}`;
const electionPath = (name: string) => `/v1/elections/${quote(name)}`;
const now = () => performance.now() / 1000;
const sleep = (seconds: number) => delay(seconds * 1000);

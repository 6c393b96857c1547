/**
 * The keys under a prefix, read at one revision, page by page in both directions.
 *
 * Pages are requested by key and revision, not by cursor. So the list can start at any key, grow in both
 * directions, and stay stable while others write.
 */
import {
	countKeys,
	getPage,
	type Consistency,
	type Entry,
	type EntryPage,
	type Range
} from '$lib/api/kv';
import { isAborted } from '$lib/api/problem';
import { prefixEnd, startsWith, successor, type Bytes } from '$lib/keys/range';
import { session } from '$lib/state/session.svelte';
import { append, begin, located, PAGE_ROWS, prepend, rowsIn, type Window } from './window';

/** Bytes of each value to load. */
const PREVIEW_BYTES = 96;

export type Total =
	{ state: 'counting' } | { state: 'known'; count: number } | { state: 'unknown'; error: unknown };

/** The node that served a read, and the state that it returned. */
export interface Source {
	readonly revision: number;
	readonly servedBy: string | null;
	readonly appliedIndex: number | null;
	/** The time of the read, by the browser's clock. */
	readonly at: number;
}

export class KeyList {
	prefix = $state.raw<Bytes>(new Uint8Array());
	read = $state.raw<Consistency>('linearizable');
	/** The revision to show; null: the latest. */
	past = $state.raw<number | null>(null);
	source = $state.raw<Source | null>(null);
	total = $state.raw<Total>({ state: 'counting' });
	/** The latest known revision of the store. */
	newest = $state<number | null>(null);
	/** Whether the first page is loading. */
	loading = $state(true);
	/** Why the list could not be loaded. */
	error = $state.raw<unknown>(null);
	/** Why more rows could not be loaded. */
	moreError = $state.raw<unknown>(null);
	#window = $state.raw<Window<Entry>>(begin([], true, true));
	#more = { before: false, after: false };
	#request = new AbortController();

	/** Whether the user may list the prefix. */
	readonly permitted = $derived(session.may('read', { prefix: this.prefix }));
	readonly rows = $derived(this.#window.pages.flat());
	readonly atStart = $derived(this.#window.atStart);
	readonly atEnd = $derived(this.#window.atEnd);
	/** The number of keys before the first row; null: unknown. */
	readonly offset = $derived(this.#window.offset);

	/** Lists the keys with `prefix`, from the first one or from `at` on. */
	async open(
		prefix: Bytes,
		read: Consistency,
		at: Bytes | null = null,
		past: number | null = this.past
	): Promise<void> {
		const signal = this.#begin();

		// The rows of another time must not pass for those of this one while they load.
		if (past !== this.past) {
			this.#window = begin([], true, true);
			this.total = { state: 'counting' };
		}

		this.prefix = prefix;
		this.read = read;
		this.past = past;
		this.loading = this.permitted;
		if (!this.permitted) return this.#failed(null, signal);
		try {
			const inside = at !== null && startsWith(at, prefix) && at.length > prefix.length;
			const range = inside ? this.#between(at, null) : this.#between(null, null);
			const page = await this.#page(range, false, signal);
			this.#fresh(page);
			this.#window = begin(page.items, !inside, page.next === null);
			void this.#count(signal);
			// A list that starts in the middle also shows the keys before it.
			if (inside && rowsIn(this.#window) < PAGE_ROWS) await this.more('before');
		} catch (error) {
			this.#failed(error, signal);
		} finally {
			if (!signal.aborted) this.loading = false;
		}
	}

	/** Reads the list again at the latest revision, from `at` on. */
	refresh(at: Bytes | null = null): Promise<void> {
		return this.open(this.prefix, this.read, at);
	}

	/** Shows the last keys, at the same revision. */
	async toEnd(): Promise<void> {
		const signal = this.#begin();
		this.loading = true;
		try {
			const page = await this.#page(this.#between(null, null), true, signal, this.source);
			if (this.source === null) this.#fresh(page);
			this.#window = begin([...page.items].reverse(), page.next === null, true);
			if (this.total.state === 'known') {
				this.#window = located(this.#window, this.total.count);
			} else {
				void this.#count(signal);
			}
		} catch (error) {
			this.#failed(error, signal);
		} finally {
			if (!signal.aborted) this.loading = false;
		}
	}

	/** Loads a page on one side, if there are more keys and none is loading. */
	async more(side: 'before' | 'after'): Promise<void> {
		const window = this.#window;
		const rows = window.pages.flat();
		const edge = side === 'after' ? rows.at(-1) : rows[0];
		const done = side === 'after' ? window.atEnd : window.atStart;
		if (done || edge === undefined || this.#more[side]) return;
		const signal = this.#request.signal;
		this.#more[side] = true;
		try {
			const after = side === 'after';
			const range = after
				? this.#between(successor(edge.key), null)
				: this.#between(null, edge.key);
			const page = await this.#page(range, !after, signal, this.source);
			const last = page.next === null;
			this.#move(
				after
					? append(this.#window, page.items, last)
					: prepend(this.#window, [...page.items].reverse(), last)
			);
			this.moreError = null;
		} catch (error) {
			if (!isAborted(error) && !signal.aborted) this.moreError = error;
		} finally {
			if (!signal.aborted) this.#more[side] = false;
		}
	}

	/** Checks for a newer revision of the store. */
	async checkRevision(): Promise<void> {
		const { source } = this;
		if (source === null || this.loading || this.past !== null) return;
		const signal = this.#request.signal;
		const { consistency, node } = this.#readOptions(source);
		const query = { prefix: this.prefix, consistency, node, limit: 1, keysOnly: true };
		// A failed check is ignored: the list is unaffected.
		const page = await getPage(query, signal).catch(() => null);
		if (page !== null && !signal.aborted) this.newest = page.revision;
	}

	/** Aborts all requests. */
	close(): void {
		this.#request.abort();
	}

	#begin(): AbortSignal {
		this.#request.abort();
		this.#request = new AbortController();
		this.#more = { before: false, after: false };
		this.error = null;
		this.moreError = null;
		return this.#request.signal;
	}

	#fresh({ revision, read }: EntryPage): void {
		const { servedBy, appliedIndex } = read;
		this.source = { revision, servedBy, appliedIndex, at: Date.now() };
		this.newest = revision;
		this.total = { state: 'counting' };
	}

	#failed(error: unknown, signal: AbortSignal): void {
		if (signal.aborted || isAborted(error)) return;
		this.error = error;
		this.source = null;
		this.total = { state: 'unknown', error };
		this.#window = begin([], true, true);
	}

	#move(window: Window<Entry>): void {
		this.#window = this.total.state === 'known' ? located(window, this.total.count) : window;
	}

	/** The range of the prefix from `start` up to, not including, `end`. */
	#between(start: Bytes | null, end: Bytes | null): Range {
		if (start === null && end === null) return { prefix: this.prefix };
		const from = start ?? this.prefix;
		const to = end ?? prefixEnd(this.prefix);
		return {
			start: from.length > 0 ? from : undefined,
			end: to === null ? undefined : to
		};
	}

	#readOptions(source: Source | null) {
		const consistency = this.read;
		if (source === null) return { consistency, revision: this.past ?? undefined } as const;
		// For local reads, only the node that returned this revision certainly has it.
		const node = consistency === 'local' ? (source.servedBy ?? undefined) : undefined;
		return { consistency, revision: source.revision, node } as const;
	}

	#page(
		range: Range,
		reverse: boolean,
		signal: AbortSignal,
		source: Source | null = null
	): Promise<EntryPage> {
		const readOptions = this.#readOptions(source);
		const query = { ...range, ...readOptions, reverse, limit: PAGE_ROWS, preview: PREVIEW_BYTES };
		return getPage(query, signal);
	}

	async #count(signal: AbortSignal): Promise<void> {
		try {
			const query = { prefix: this.prefix, ...this.#readOptions(this.source) };
			const { count } = await countKeys(query, signal);
			if (signal.aborted) return;
			this.total = { state: 'known', count };
			this.#window = located(this.#window, count);
		} catch (error) {
			if (!signal.aborted && !isAborted(error)) this.total = { state: 'unknown', error };
		}
	}
}

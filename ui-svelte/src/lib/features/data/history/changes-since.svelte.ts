/** What has changed under a prefix since a revision: one row per key. */
import { getPage, watch, type Change, type Closable, type Entry } from '$lib/api/kv';
import { isAborted } from '$lib/api/problem';
import { keyId, type Bytes } from '$lib/keys/range';
import type { Span } from './undo';

/** More changes than this are not read. */
export const CHANGES_MAX = 20_000;

/** A version of a key, without its value. */
export interface VersionRef {
	readonly revision: number;
	readonly version: number;
}

export interface ChangedKey {
	readonly key: Bytes;
	/** Null: the key did not exist. */
	readonly before: VersionRef | null;
	/** Null: the key was deleted. */
	readonly after: VersionRef | null;
	/** How often it was changed. */
	readonly changes: number;
	/** The revision of the first change. */
	readonly first: number;
	/** The revision of the last change. */
	readonly last: number;
	/** Its time, if known. */
	readonly time: number | null;
	/** Who changed it, as far as known. */
	readonly users: readonly string[];
}

const refOf = ({ mod_revision, version }: Entry): VersionRef => ({
	revision: mod_revision,
	version
});

/** Adds a change to the row of its key. */
export function added(
	row: ChangedKey | undefined,
	change: Change,
	revision: number,
	user: string | null,
	time: number | null = null
): ChangedKey {
	const users = row?.users ?? [];
	return {
		key: change.type === 'put' ? change.entry.key : change.key,
		before: row === undefined ? change.previous && refOf(change.previous) : row.before,
		after: change.type === 'put' ? refOf(change.entry) : null,
		changes: (row?.changes ?? 0) + 1,
		first: row?.first ?? revision,
		last: revision,
		time,
		users: user === null || users.includes(user) ? users : [...users, user]
	};
}

export class ChangesSince {
	/** The changed keys, the latest change first. */
	rows = $state.raw<readonly ChangedKey[]>([]);
	/** The revisions whose changes the server could not send. */
	gaps = $state.raw<readonly Span[]>([]);
	stage = $state<'reading' | 'done' | 'too_many' | 'failed'>('reading');
	error = $state.raw<unknown>(null);
	#stream: Closable | null = null;
	#request = new AbortController();

	constructor(
		readonly prefix: Bytes,
		readonly revision: number,
		readonly until: number
	) {}

	/** Reads the changes until the returned function is called, or all are read. */
	start(): () => void {
		void this.#read();
		return () => {
			this.#request.abort();
			this.#stream?.close();
		};
	}

	async #read(): Promise<void> {
		try {
			const query = { prefix: this.prefix, limit: 1, keysOnly: true };
			const newest = Math.min((await getPage(query, this.#request.signal)).revision, this.until);
			if (newest <= this.revision) this.stage = 'done';
			else this.#follow(newest);
		} catch (error) {
			if (!isAborted(error)) this.#fail(error);
		}
	}

	#follow(newest: number): void {
		// Only `rows` of this object is shown, and it is set once, at the end.
		// eslint-disable-next-line svelte/prefer-svelte-reactivity
		const rows = new Map<string, ChangedKey>();
		let count = 0;
		const finish = (stage: 'done' | 'too_many') => {
			this.#stream?.close();
			this.rows = [...rows.values()].sort((a, b) => b.last - a.last);
			this.stage = stage;
		};
		const from = this.revision + 1;
		const query = {
			prefix: this.prefix,
			from,
			previous: true,
			user: true,
			time: true,
			progress: 1
		} as const;
		this.#stream = watch(query, {
			onchange: (revision, changes, user, time) => {
				if (revision > newest) return finish('done');
				for (const change of changes) {
					const id = keyId(change.type === 'put' ? change.entry.key : change.key);
					rows.set(id, added(rows.get(id), change, revision, user, time));
				}
				count += changes.length;
				if (count >= CHANGES_MAX) finish('too_many');
				else if (revision >= newest) finish('done');
			},
			onprogress: (revision) => {
				if (revision >= newest) finish('done');
			},
			onresync: (first, last) => {
				if (first <= newest) this.gaps = [...this.gaps, { first, last: Math.min(last, newest) }];
				if (last >= newest) finish('done');
			},
			onbreak: (error) => {
				if (error !== null) this.#fail(error);
			}
		});
	}

	#fail(error: unknown): void {
		this.#stream?.close();
		this.error = error;
		this.stage = 'failed';
	}
}

/** Bulk operations on keys. They run in atomic batches and can be cancelled in between. */
import { ApiError } from '$lib/api/client';
import {
	countKeys,
	deletePrefix,
	getPage,
	keyFields,
	newIdempotencyKey,
	txn,
	type Entry
} from '$lib/api/kv';
import { isAborted, isUnknown } from '$lib/api/problem';
import { prefixEnd, successor, type Bytes } from '$lib/keys/range';
import { toasts } from '$lib/ui/toasts.svelte';

/** Keys that one batch deletes: the most operations of a transaction. */
const BATCH_KEYS = 512;
/** How often a batch is retried after a temporary rejection. */
const RETRIES_MAX = 10;

export type Stage = 'ready' | 'running' | 'stuck' | 'done' | 'cancelled' | 'failed';

/** Runs the batches. If one gets no response, waits until the user retries or cancels. */
export class Batches {
	stage = $state<Stage>('ready');
	/** Why it failed or is stuck. If the user gives up on a batch, this stays. */
	error = $state.raw<unknown>(null);
	done = $state(0);
	#cancel = new AbortController();
	#hasWritten = false;
	#decide: ((retry: boolean) => void) | null = null;

	async run(work: () => Promise<void>): Promise<void> {
		this.stage = 'running';
		this.error = null;
		this.#cancel = new AbortController();
		try {
			await work();
			this.stage = this.cancelled ? 'cancelled' : 'done';
		} catch (error) {
			this.error = isAborted(error) ? null : error;
			this.stage = isAborted(error) ? 'cancelled' : 'failed';
		}
	}

	/** Whether the run has ended, successful or not. */
	get finished(): boolean {
		return this.stage === 'done' || this.stage === 'cancelled' || this.stage === 'failed';
	}

	get cancelled(): boolean {
		return this.signal.aborted;
	}

	/** Aborts a read when the run is cancelled. A write must get its response. */
	get signal(): AbortSignal {
		return this.#cancel.signal;
	}

	cancel(): void {
		this.#cancel.abort();
		this.#decide?.(false);
	}

	/** Cancels a run whose dialog is gone, and says that it may be half done. */
	abandon(): void {
		const isRunning = this.stage === 'running' || this.stage === 'stuck';
		this.cancel();
		if (!isRunning || !this.#hasWritten) return;

		const text = 'Completed batches are not undone, and the last one may have been applied.';
		toasts.add({ tone: 'warn', title: 'Stopped before the end', text, timeoutMs: null });
	}

	/** Retries the batch that had no response. */
	retry(): void {
		this.#decide?.(true);
	}

	/** Sends a batch. Retries use the same idempotency key. Returns null if it was given up. */
	async send<T>(send: (idempotencyKey: string) => Promise<T>): Promise<T | null> {
		const idempotencyKey = newIdempotencyKey();
		this.#hasWritten = true;

		// After a lost response, a rejected retry says nothing about the first attempt.
		let mayBeApplied = false;
		for (let retries = 0; ;) {
			try {
				return await send(idempotencyKey);
			} catch (error) {
				mayBeApplied ||= isUnknown(error);
				if (mayBeApplied) {
					if (!(await this.#waitForUser(error))) return null;
				} else if (isTemporary(error) && retries < RETRIES_MAX && !this.cancelled) {
					retries += 1;
					const wait = error.retryAfterMs ?? 1_000;
					await new Promise((resolve) => setTimeout(resolve, wait));
				} else {
					throw error;
				}
			}
		}
	}

	async #waitForUser(error: unknown): Promise<boolean> {
		this.error = error;
		if (this.cancelled) return false;

		this.stage = 'stuck';
		const retry = await new Promise<boolean>((resolve) => (this.#decide = resolve));
		this.#decide = null;
		if (retry) this.error = null;
		this.stage = 'running';
		return retry;
	}
}

/** Whether the request was rejected temporarily and without effect, so that it can be retried. */
function isTemporary(error: unknown): error is ApiError {
	return (
		error instanceof ApiError &&
		error.retryable &&
		error.outcome === 'not_applied' &&
		(error.code === 'overloaded' || error.code === 'no_leader')
	);
}

/** Deletes the keys with a prefix, except lock keys: atomically, or else in batches. */
export class PrefixDelete {
	readonly batches = new Batches();
	/** The number of keys; null: not counted yet. */
	count = $state<number | null>(null);
	countError = $state.raw<unknown>(null);
	/** The number of keys that remain at the end; null: unknown. */
	left = $state<number | null>(null);
	deleted = $state(0);
	/** The revisions of the batches. */
	revisions = $state.raw<readonly number[]>([]);
	#revision: number | null = null;

	constructor(readonly prefix: Bytes) {}

	async loadCount(): Promise<void> {
		try {
			const { count, revision } = await countKeys({ prefix: this.prefix, skipLocks: true });
			this.count = count;
			this.#revision = revision;
		} catch (error) {
			this.countError = error;
		}
	}

	run(): Promise<void> {
		return this.batches.run(async () => {
			if (!(await this.#deleteAtomically())) await this.#deleteInBatches();

			// The keys are deleted, whether or not the rest can be counted.
			const left = await countKeys({ prefix: this.prefix, skipLocks: true }).catch(() => null);
			this.left = left?.count ?? null;
		});
	}

	/** Returns false if there are more keys than the user has agreed to, or than one write can delete. */
	async #deleteAtomically(): Promise<boolean> {
		const now = await countKeys({ prefix: this.prefix, skipLocks: true });
		if (now.count > (this.count ?? Infinity) || this.batches.cancelled) return false;

		try {
			const done = await this.batches.send((idempotencyKey) =>
				deletePrefix(this.prefix, { idempotencyKey })
			);
			if (done !== null) this.#add(done.deleted, done.revision);
			return true;
		} catch (error) {
			if (error instanceof ApiError && ['too_large', 'disk_full'].includes(error.code))
				return false;
			throw error;
		}
	}

	#add(deleted: number, revision: number): void {
		this.deleted += deleted;
		if (deleted > 0) this.revisions = [...this.revisions, revision];
	}

	/** Deletes the keys that were counted. Those that were created since stay. */
	async #deleteInBatches(): Promise<void> {
		const end = prefixEnd(this.prefix) ?? undefined;
		let start = this.prefix;

		// Each page is read at the latest revision. A cursor would fail once its own is compacted.
		while (!this.batches.cancelled) {
			const page = await getPage({
				start,
				end,
				limit: BATCH_KEYS,
				keysOnly: true,
				skipLocks: true
			});
			const counted = (this.#revision ??= page.revision);
			await this.#deleteKeys(page.items.filter((entry) => entry.create_revision <= counted));

			const last = page.items.at(-1);
			if (last === undefined || page.next === null) return;
			start = successor(last.key);
		}
	}

	async #deleteKeys(entries: readonly Entry[]): Promise<void> {
		if (entries.length === 0) return;

		const success = entries.map(({ key }) => ({ delete: keyFields(key) }));
		const done = await this.batches.send((idempotencyKey) =>
			txn({ compare: [], success }, { idempotencyKey })
		);
		if (done === null) return;

		const deleted = done.results.filter(
			(result) => 'delete' in result && result.delete.deleted > 0
		);
		this.#add(deleted.length, done.revision);
	}
}

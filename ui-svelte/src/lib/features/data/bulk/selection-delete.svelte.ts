/** Deletes selected keys in few transactions, each key only if it is as it was listed. */
import { keyFields, txn, type Entry, type TxnOp } from '$lib/api/kv';
import type { Bytes } from '$lib/keys/range';
import { Batches } from './bulk.svelte';

/** Keys that one batch deletes: the most compares of a transaction. */
export const BATCH_KEYS = 128;

/** Returns a nested transaction, so that a changed key does not stop the other deletes. */
function deleteIfUnchanged({ key, mod_revision }: Entry): TxnOp {
	const fields = keyFields(key);
	return {
		txn: {
			compare: [{ ...fields, target: 'mod_revision', op: '=', mod_revision }],
			success: [{ delete: fields }]
		}
	};
}

export class SelectionDelete {
	readonly batches = new Batches();
	deleted = $state(0);
	/** The revisions of the batches that deleted a key. */
	revisions = $state.raw<readonly number[]>([]);
	/** Keys that others have changed or deleted since. */
	changed = $state.raw<readonly Bytes[]>([]);

	/** The selected keys without the lock keys, since deleting a lock key by name breaks the lock. */
	readonly entries: readonly Entry[];

	constructor(selected: readonly Entry[]) {
		this.entries = selected.filter((entry) => !entry.queue);
	}

	run(): Promise<void> {
		return this.batches.run(async () => {
			for (let start = 0; start < this.entries.length; start += BATCH_KEYS) {
				if (this.batches.cancelled) return;
				await this.#delete(this.entries.slice(start, start + BATCH_KEYS));
			}
		});
	}

	async #delete(entries: readonly Entry[]): Promise<void> {
		const body = { compare: [], success: entries.map(deleteIfUnchanged) };
		const done = await this.batches.send((idempotencyKey) => txn(body, { idempotencyKey }));
		if (done === null) return;

		const succeeded = done.results.map((result) => 'txn' in result && result.txn.succeeded);
		const changed = entries.filter((_, at) => !succeeded[at]).map(({ key }) => key);
		const deleted = entries.length - changed.length;

		if (deleted > 0) this.revisions = [...this.revisions, done.revision];
		this.deleted += deleted;
		this.changed = [...this.changed, ...changed];
		this.batches.done += entries.length;
	}
}

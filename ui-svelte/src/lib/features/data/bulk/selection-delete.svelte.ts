/** Deletes selected keys in few transactions, each key only if it is as it was listed. */
import { keyFields, txn, type Entry, type TxnOp } from '$lib/api/kv';
import type { Bytes } from '$lib/keys/range';
import { Steps } from './bulk.svelte';

/** Keys that one step deletes: the most compares of a transaction. */
export const STEP_KEYS = 128;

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
	readonly steps = new Steps();
	deleted = $state(0);
	/** The revisions of the steps that deleted a key. */
	revisions = $state.raw<readonly number[]>([]);
	/** Keys that others have changed or deleted since. */
	changed = $state.raw<readonly Bytes[]>([]);

	constructor(readonly entries: readonly Entry[]) {}

	run(): Promise<void> {
		return this.steps.run(async () => {
			for (let start = 0; start < this.entries.length; start += STEP_KEYS) {
				if (this.steps.cancelled) return;
				await this.#delete(this.entries.slice(start, start + STEP_KEYS));
			}
		});
	}

	async #delete(entries: readonly Entry[]): Promise<void> {
		const body = { compare: [], success: entries.map(deleteIfUnchanged) };
		const done = await this.steps.step((idempotencyKey) => txn(body, { idempotencyKey }));
		if (done === null) return;

		const succeeded = done.results.map((result) => 'txn' in result && result.txn.succeeded);
		const changed = entries.filter((_, at) => !succeeded[at]).map(({ key }) => key);
		const deleted = entries.length - changed.length;

		if (deleted > 0) this.revisions = [...this.revisions, done.revision];
		this.deleted += deleted;
		this.changed = [...this.changed, ...changed];
		this.steps.done += entries.length;
	}
}

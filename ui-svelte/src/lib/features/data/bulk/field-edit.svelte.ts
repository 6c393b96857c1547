/**
 * Sets a field in all JSON values of a prefix: a preview, then a transaction for each page of keys.
 *
 * Only values that the preview has counted are changed: keys that were modified since are skipped.
 */
import { getPage, keyFields, txn, valueFields, type Entry } from '$lib/api/kv';
import { applyUndo } from '$lib/api/undo';
import { asText, toBytes } from '$lib/format/key';
import { prefixEnd, successor, type Bytes } from '$lib/keys/range';
import { Steps } from './bulk.svelte';
import { locate, parsePath, withField } from './json-field';
import { BATCH_BYTES, BATCH_KEYS } from './jsonl';

const PAGE_KEYS = 500;
const EXAMPLES_MAX = 100;

export class FieldEdit {
	readonly steps = new Steps();
	/** The first changes, with the text of the field. */
	examples = $state.raw<readonly { key: Bytes; before: string }[]>([]);
	/** The keys of the preview: those to change, those that have the value, and those without the field. */
	counts = $state({ changes: 0, same: 0, without: 0 });
	changed = $state(0);
	/** The revision of the preview; null: it is not complete. */
	revision = $state<number | null>(null);
	readonly #path: string[];
	/** The revision of each transaction. */
	readonly #written: number[] = [];

	constructor(
		readonly prefix: Bytes,
		path: string,
		/** JSON. */
		readonly value: string
	) {
		this.#path = parsePath(path);
	}

	async preview(): Promise<void> {
		await this.steps.run(async () => {
			let [cursor, revision]: [string | undefined, number | undefined] = [undefined, undefined];
			do {
				const page = await getPage({ prefix: this.prefix, limit: PAGE_KEYS, cursor });
				for (const entry of page.items) this.#count(entry);
				[cursor, revision] = [page.next ?? undefined, revision ?? page.revision];
			} while (cursor !== undefined && !this.steps.cancelled);
			if (cursor === undefined) this.revision = revision;
		});
		if (this.steps.stage === 'done') this.steps.stage = 'ready';
	}

	run(): Promise<void> {
		return this.steps.run(async () => {
			const end = prefixEnd(this.prefix) ?? undefined;
			let start = this.prefix.length > 0 ? this.prefix : undefined;
			while (!this.steps.cancelled) {
				const { items } = await getPage({ start, end, limit: BATCH_KEYS });
				if (items.length === 0) return;
				// After a conflict the page is read again. Then the modified key is skipped.
				start = (await this.#write(items)) ?? start;
			}
		});
	}

	/** Undoes the changes, except those of keys that were modified since. Returns the number of keys. */
	async undo(): Promise<number> {
		let restored = 0;
		for (const revision of this.#written) {
			restored += (await applyUndo({ revision, prefix: this.prefix, partial: true })).restore_count;
		}
		return restored;
	}

	/** Returns the value of a key before and after the edit; null if it is no JSON with the field. */
	#edit({ value }: Entry): { before: string; after: string } | null {
		const before = value && asText(value);
		const after = before && withField(before, this.#path, this.value);
		return before && after ? { before, after } : null;
	}

	#count(entry: Entry): void {
		const edit = this.#edit(entry);
		const kind = edit === null ? 'without' : edit.after === edit.before ? 'same' : 'changes';
		this.counts[kind] += 1;
		if (edit === null || kind === 'same' || this.examples.length === EXAMPLES_MAX) return;
		const before = edit.before.slice(...(locate(edit.before, this.#path) ?? [0, 0]));
		this.examples = [...this.examples, { key: entry.key, before }];
	}

	/** Changes as many of `items` as fit into a transaction. Returns where to continue; null: a conflict. */
	async #write(items: readonly Entry[]): Promise<Bytes | null> {
		const changes: { entry: Entry; value: Bytes }[] = [];
		let [bytes, next]: [number, Bytes | null] = [0, null];
		for (const entry of items) {
			const edit = entry.mod_revision <= (this.revision ?? 0) ? this.#edit(entry) : null;
			if (edit !== null && edit.after !== edit.before) {
				const value = toBytes(edit.after);
				bytes += 2 * entry.key.length + value.length;
				if (bytes > BATCH_BYTES && changes.length > 0) break;
				changes.push({ entry, value });
			}
			next = successor(entry.key);
		}
		if (changes.length === 0) return next;
		const compare = changes.map(
			({ entry: { key, mod_revision } }) =>
				({ ...keyFields(key), target: 'mod_revision', op: '=', mod_revision }) as const
		);
		const success = changes.map(({ entry, value }) => ({
			put: { ...keyFields(entry.key), ...valueFields(value), lease: 'keep' }
		}));
		const send = (idempotencyKey: string) => txn({ compare, success }, { idempotencyKey });
		const done = await this.steps.step(send);
		if (!done?.succeeded) return null;
		this.#written.push(done.revision);
		this.changed += changes.length;
		return next;
	}
}

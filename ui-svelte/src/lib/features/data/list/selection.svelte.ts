import { SvelteMap } from 'svelte/reactivity';
import type { Entry } from '$lib/api/kv';
import { keyId } from '$lib/keys/range';

/** The selected rows, by key. They stay selected while the list changes. */
export class Selection {
	readonly #entries = new SvelteMap<string, Entry>();
	/** The start of a range selection. */
	#anchor: string | null = null;

	get size(): number {
		return this.#entries.size;
	}

	get entries(): Entry[] {
		return [...this.#entries.values()];
	}

	has(entry: Entry): boolean {
		return this.#entries.has(keyId(entry.key));
	}

	toggle(entry: Entry): void {
		const id = keyId(entry.key);
		if (!this.#entries.delete(id)) this.#entries.set(id, entry);
		this.#anchor = id;
	}

	/** Selects all rows from the last selected one to `entry`. */
	extend(entry: Entry, rows: readonly Entry[]): void {
		const at = rows.findIndex((row) => keyId(row.key) === keyId(entry.key));
		const from = rows.findIndex((row) => keyId(row.key) === this.#anchor);
		if (from < 0 || at < 0) return this.toggle(entry);
		for (const row of rows.slice(Math.min(from, at), Math.max(from, at) + 1)) {
			this.#entries.set(keyId(row.key), row);
		}
	}

	clear(): void {
		this.#entries.clear();
		this.#anchor = null;
	}
}

/** The open key: its value, the node that served it, and whether it has changed since. */
import {
	getKey,
	watch,
	type Change,
	type Closable,
	type Consistency,
	type Entry
} from '$lib/api/kv';
import { isAborted } from '$lib/api/problem';
import type { Bytes } from '$lib/keys/range';
import { clock } from '$lib/live/clock.svelte';
import { whileVisible } from '$lib/live/visible';
import type { Source } from '../list/list.svelte';

/** Of larger values only this much is loaded at first. */
export const PREVIEW_BYTES = 256 << 10;

export interface Opened {
	readonly entry: Entry;
	readonly value: Bytes;
	/** The size of the whole value in bytes. */
	readonly size: number;
	/** Whether `value` is complete. */
	readonly whole: boolean;
}

/** A change of the key after it was read. */
export interface Changed {
	readonly revision: number;
	/** The new version; null: the key was deleted. */
	readonly version: number | null;
	/** When the change was received, by the server's clock. */
	readonly at: number;
}

export class OpenKey {
	loading = $state(true);
	/** Whether the rest of a large value is loading. */
	loadingRest = $state(false);
	/** Null after loading: the key does not exist. */
	opened = $state.raw<Opened | null>(null);
	source = $state.raw<Source | null>(null);
	error = $state.raw<unknown>(null);
	changed = $state.raw<Changed | null>(null);
	/** The first visible line of the value, which the viewer and the editor share. */
	topLine = $state(1);
	/** Resolves when the latest read has ended, successful or not. */
	loaded: Promise<void> = Promise.resolve();
	#request = new AbortController();
	#watching: Closable | null = null;

	constructor(
		readonly key: Bytes,
		readonly read: Consistency,
		/** The revision to show; null: the latest. */
		readonly past: number | null = null
	) {}

	/** The entry with the size of the whole value, even if only a part is loaded. */
	get entry(): Entry | null {
		return this.opened && { ...this.opened.entry, size: this.opened.size };
	}

	get #readOptions() {
		return { consistency: this.read, revision: this.past ?? undefined };
	}

	/** Reads the key again. */
	load(): Promise<void> {
		this.loaded = this.#load();
		return this.loaded;
	}

	async #load(): Promise<void> {
		this.#request.abort();
		this.#request = new AbortController();
		const signal = this.#request.signal;
		this.loading = true;
		this.error = null;
		try {
			await this.#get(PREVIEW_BYTES, signal);
			this.changed = null;
			this.#watch();
		} catch (error) {
			if (!signal.aborted && !isAborted(error)) this.error = error;
		} finally {
			if (!signal.aborted) this.loading = false;
		}
	}

	/** Loads the whole value of the shown version. Returns null if the key has changed. */
	async loadRest(): Promise<Bytes | null> {
		const shown = this.opened;
		if (shown === null || shown.whole) return shown?.value ?? null;
		this.loadingRest = true;
		try {
			const found = await getKey(this.key, this.#readOptions);
			const { entry } = found ?? {};
			if (entry?.mod_revision !== shown.entry.mod_revision) {
				await this.load();
				return null;
			}
			const value = entry.value ?? new Uint8Array();
			this.opened = { entry, value, size: value.length, whole: true };
			return value;
		} catch (error) {
			this.error = error;
			return null;
		} finally {
			this.loadingRest = false;
		}
	}

	close(): void {
		this.#request.abort();
		this.#watching?.close();
		this.#watching = null;
	}

	async #get(preview: number, signal: AbortSignal): Promise<void> {
		const found = await getKey(this.key, { ...this.#readOptions, preview }, signal);
		if (found === null) {
			this.opened = null;
			this.source = null;
			return;
		}
		const { entry, read } = found;
		const value = entry.value ?? new Uint8Array();
		const size = entry.size ?? value.length;
		this.opened = { entry, value, size, whole: value.length === size };
		const { revision, servedBy, appliedIndex } = read;
		const at = Date.now();
		this.source = { revision: revision ?? entry.mod_revision, servedBy, appliedIndex, at };
	}

	/** Watches for changes from the revision that was read, so that none is missed. */
	#watch(): void {
		this.#watching?.close();
		this.#watching = null;
		if (this.source === null || this.past !== null) return;
		const from = this.source.revision + 1;
		const onchange = (revision: number, changes: Change[]) => {
			const last = changes.at(-1);
			if (!last || revision <= (this.opened?.entry.mod_revision ?? 0)) return;
			const version = last.type === 'put' ? last.entry.version : null;
			this.changed = { revision, version, at: clock.now };
		};
		this.#watching = whileVisible(() => watch({ key: this.key, from }, { onchange }));
	}
}

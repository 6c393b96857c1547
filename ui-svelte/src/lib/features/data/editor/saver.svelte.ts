/**
 * Writes a draft.
 *
 * * A save succeeds only if the key has not changed since it was opened.
 * * A save that is requested during another one follows it.
 * * A write without a response is repeated, with its idempotency key, before the next one. So it is
 *   applied once, and the next one does not conflict with it.
 */
import { ApiError } from '$lib/api/client';
import { getKey, newIdempotencyKey, putKey, type Entry, type PutOptions } from '$lib/api/kv';
import { isConflict, isUnknown } from '$lib/api/problem';
import { equal, type Bytes } from '$lib/keys/range';
import { keyLabel } from '$lib/keys/shorten';
import { Action } from '$lib/state/action.svelte';

/** What the user has asked to save. */
export interface Content {
	readonly key: Bytes;
	readonly value: Bytes;
	readonly ttl: string;
}

/** The part of a draft that a saver needs. */
interface Source {
	readonly key: Bytes | null;
	readonly fields: { base: number | null };
	content(): Content | null;
	rebase(content: Content, revision: number): void;
}

/** Another client has written `key` first. A null `current`: it has deleted it. */
export interface Conflict {
	readonly key: Bytes;
	readonly current: Entry | null;
}

export interface Saved {
	readonly key: Bytes;
	readonly revision: number;
}

interface Write {
	readonly content: Content;
	readonly options: PutOptions;
}

const isSame = (a: Content, b: Content) => equal(a.value, b.value) && a.ttl === b.ttl;

export class Saver {
	readonly action = new Action();
	readonly #draft: Source;
	#conflict = $state.raw<Conflict | null>(null);
	/** What is to be written next. */
	#wanted: Content | null = null;
	/** The write whose outcome is not known yet. */
	#unanswered: Write | null = null;

	constructor(draft: Source) {
		this.#draft = draft;
	}

	/** The conflict of the last save. It ends when the draft is given another name. */
	get conflict(): Conflict | null {
		const { key } = this.#draft;
		return key !== null && this.#conflict && equal(key, this.#conflict.key) ? this.#conflict : null;
	}

	/** Saves the draft as it is now. Returns null unless this call has ended with everything saved. */
	save(): Promise<Saved | null> {
		return this.#save(this.#draft.fields.base);
	}

	/** Saves the draft over the version of the conflict. */
	async overwrite(): Promise<Saved | null> {
		const { conflict } = this;
		return conflict && this.#save(conflict.current?.mod_revision ?? null);
	}

	async #save(base: number | null): Promise<Saved | null> {
		const content = this.#draft.content();
		if (content === null) return null;
		this.#wanted = content;
		if (this.action.busy) return null;

		const { key } = content;
		if (this.#unanswered && !equal(this.#unanswered.content.key, key)) this.#unanswered = null;
		this.#conflict = null;

		let revision = base;
		const isDone = await this.action.run({ subject: keyLabel(key), verb: 'saved' }, async () => {
			while (this.#wanted !== null) revision = await this.#write(this.#wanted, revision);
		});
		return isDone && revision !== null ? { key, revision } : null;
	}

	/** Writes `wanted` over the revision `base`, or else repeats the unanswered write. */
	async #write(wanted: Content, base: number | null): Promise<number> {
		const condition: PutOptions = base === null ? { ifNoneMatch: '*' } : { ifMatch: base };
		const ttl = wanted.ttl === '' ? undefined : Number(wanted.ttl);
		const fresh = {
			content: wanted,
			options: { ...condition, ttl, idempotencyKey: newIdempotencyKey() }
		};
		const write = this.#unanswered ?? fresh;
		const { content, options } = write;

		try {
			const { revision } = await putKey(content.key, content.value, options);
			this.#unanswered = null;
			this.#draft.rebase(content, revision);
			if (isSame(this.#wanted ?? wanted, content)) this.#wanted = null;
			return revision;
		} catch (error) {
			await this.#rejected(write, error);
			throw error;
		}
	}

	async #rejected(write: Write, error: unknown): Promise<void> {
		if (isUnknown(error)) this.#unanswered = write;

		// Only a request that was executed tells what has become of its earlier attempts.
		const isExecuted = error instanceof ApiError && !error.retryable && error.status !== 401;
		if (isUnknown(error) || !isExecuted) return;
		this.#unanswered = null;
		this.action.settle();

		const { key } = write.content;
		if (isConflict(error)) this.#conflict = { key, current: (await getKey(key))?.entry ?? null };
	}
}

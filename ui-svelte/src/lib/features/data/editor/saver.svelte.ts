/**
 * Writes a draft.
 *
 * * A save succeeds only if the key has not changed since it was opened.
 * * A save that is requested during another one follows it.
 * * A write without a response is repeated with its idempotency key, so it is applied once. If the
 *   draft has changed since, it is repeated only to learn whether it has caused a conflict.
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
	/** In seconds. Empty: the key does not expire, unless it keeps its expiry. */
	readonly ttl: string;
	readonly keepsExpiry: boolean;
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

function writeOf(content: Content, base: number | null): Write {
	const condition: PutOptions = base === null ? { ifNoneMatch: '*' } : { ifMatch: base };

	// A time to live of 0 makes the key permanent, even if the version that it replaces expires.
	const ttl = content.keepsExpiry ? undefined : Number(content.ttl);
	return { content, options: { ...condition, ttl, idempotencyKey: newIdempotencyKey() } };
}

export class Saver {
	readonly action = new Action();
	readonly #draft: Source;
	#conflict = $state.raw<Conflict | null>(null);
	/** What is to be written next. */
	#wanted: Content | null = null;
	/** The writes whose outcomes are not known yet. All expect the same revision. */
	#unanswered: Write[] = [];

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
		this.#unanswered = this.#unanswered.filter(({ content }) => equal(content.key, key));
		this.#conflict = null;

		let revision = base;
		const isDone = await this.action.run({ subject: keyLabel(key), verb: 'saved' }, async () => {
			while (this.#wanted !== null) revision = await this.#write(this.#wanted, revision);
		});
		return isDone && revision !== null ? { key, revision } : null;
	}

	/** Writes `wanted` over the revision `base`, or finds the unanswered write that has replaced that. */
	async #write(wanted: Content, base: number | null): Promise<number> {
		const repeated = this.#unanswered.find(({ content }) => isSame(content, wanted));

		for (let write = repeated ?? writeOf(wanted, base); ;) {
			try {
				return await this.#send(write);
			} catch (error) {
				this.#noteFailure(write, error);
				if (!isConflict(error)) throw error;

				const [earlier] = this.#unanswered;
				if (earlier === undefined) {
					const { key } = wanted;
					this.#conflict = { key, current: (await getKey(key))?.entry ?? null };
					throw error;
				}
				write = earlier;
			}
		}
	}

	async #send({ content, options }: Write): Promise<number> {
		const { revision } = await putKey(content.key, content.value, options);
		this.#unanswered = [];
		this.#draft.rebase(content, revision);
		if (this.#wanted !== null && isSame(this.#wanted, content)) this.#wanted = null;
		return revision;
	}

	#noteFailure(write: Write, error: unknown): void {
		const others = this.#unanswered.filter((other) => other !== write);

		// Only a request that was executed tells what has become of its earlier attempts.
		const isExecuted = error instanceof ApiError && !error.retryable && error.status !== 401;
		if (isUnknown(error)) {
			this.#unanswered = [...others, write];
		} else if (isExecuted) {
			this.#unanswered = others;
			if (others.length === 0) this.action.settle();
		}
	}
}

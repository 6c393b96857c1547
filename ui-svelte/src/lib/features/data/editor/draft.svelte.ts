/**
 * A value that is being edited, and the state of saving it.
 *
 * * The edited text is kept, whatever the response.
 * * A save succeeds only if the key has not changed since it was opened.
 * * A save without a response is retried only by the user, with the same idempotency key, so that it is
 *   applied once.
 * * A save keeps the key's expiry, and the layout of its value. Only JSON without whitespace is edited with
 *   indentation, and saved without it again.
 * * A text with CRLF line endings is edited with LF, and saved with CRLF again.
 */
import { decodeText, encodeText } from '$lib/api/base64';
import { getKey, newIdempotencyKey, putKey, type PutOptions } from '$lib/api/kv';
import { isConflict, isUnknown } from '$lib/api/problem';
import { asText, toBytes } from '$lib/format/key';
import { hexText, parseHex } from '$lib/keys/hex';
import { readable } from '$lib/keys/preview';
import { equal, type Bytes } from '$lib/keys/range';
import { outcomeOf, type StoredValue } from '../value/conflict';
import { compactJson, jsonError, prettyJson } from '../value/json';
import { toCrlf, toLf, usesCrlf } from '../value/line-endings';
import { guessSyntax, syntaxOfKey, type ParseError, type Syntax } from '../value/syntax';

export type DraftMode = 'text' | 'hex' | 'file';

/** The present state of the key after a conflict. */
export type Current = (NonNullable<StoredValue> & { readonly version: number }) | null;

export type Saving =
	| { state: 'editing' }
	| { state: 'saving' }
	| { state: 'failed'; error: unknown }
	/** Another client has written the key first. */
	| { state: 'conflict'; current: Current }
	/** There was no response. `checked`: the result of the last check of the key. */
	| { state: 'unknown'; error: unknown; checking: boolean; checked: 'not_written' | null };

export type DraftBytes = { ok: true; bytes: Bytes } | { ok: false; reason: string };

/** A save, kept so that a retry is the same request. */
interface Attempt {
	readonly value: Bytes;
	readonly options: PutOptions;
	readonly base: number | null;
}

/** A draft that outlives a reload of the page. */
export interface SavedDraft {
	readonly base: number | null;
	readonly original: string;
	readonly encoding: 'base64' | undefined;
	readonly mode: DraftMode;
	readonly text: string;
	readonly crlf: boolean;
}

/** A text that failed the syntax check. */
export interface FailedCheck {
	readonly text: string;
	readonly syntax: Syntax;
	/** Null if the parser could not be loaded. */
	readonly error: ParseError | null;
}

const isJson = (text: string) => /^\s*[{[]/.test(text) && jsonError(text) === null;

const TTL_SECONDS_MAX = 31_536_000;

export class Draft {
	mode = $state<DraftMode>('text');
	/** The edited text or hexadecimal digits. */
	text = $state('');
	/** Whether the lines of `text` are saved with CRLF endings. */
	crlf = $state(false);
	/** The new time to live in seconds; empty: the key keeps its expiry. */
	ttl = $state('');
	file = $state.raw<{ name: string; bytes: Bytes } | null>(null);
	saving = $state.raw<Saving>({ state: 'editing' });
	/** The revision that a save expects; null: the key must be absent. */
	base = $state<number | null>(null);
	/** The value that the editing started from. */
	original: Bytes = new Uint8Array();
	/** Whether the draft was restored after a reload. */
	restored = false;
	/** `original` as it was first shown. */
	#shown = '';
	/** If `original` is JSON without whitespace between its tokens: the whitespace after them. */
	#compactEnd: string | null = null;
	#attempt: Attempt | null = null;
	#failedCheck = $state.raw<FailedCheck | null>(null);

	constructor(
		/** The revision of `value`; null: a new key. */
		base: number | null,
		value: Bytes
	) {
		this.base = base;
		this.show(value);
	}

	/** Starts editing `value`, as text if possible. */
	show(value: Bytes): void {
		const text = readable(value);
		const trimmed = text?.trimEnd() ?? '';
		const compact = text !== null && isJson(text) && trimmed === compactJson(text);
		this.original = value;
		this.#compactEnd = compact ? text.slice(trimmed.length) : null;
		this.#shown = (compact ? prettyJson(text) : null) ?? text ?? '';
		this.mode = text === null ? 'hex' : 'text';
		this.#setText(text === null ? hexText(value) : this.#shown);
		this.file = null;
	}

	#setText(text: string): void {
		this.crlf = usesCrlf(text);
		this.text = this.crlf ? toLf(text) : text;
	}

	/** Whether there is something to lose. */
	get changed(): boolean {
		const now = this.bytes();
		return !now.ok || !equal(now.bytes, this.original);
	}

	/** Why it cannot be saved. */
	get invalid(): string | null {
		const now = this.bytes();
		if (!now.ok) return now.reason;
		const isTtl = /^\d*$/.test(this.ttl) && Number(this.ttl) <= TTL_SECONDS_MAX;
		return isTtl
			? null
			: 'The time to live must be a whole number of seconds, and at most one year';
	}

	/** The syntax that the text should have, judging by the key, the original value and the edit. */
	syntax(key: Bytes): Syntax | null {
		if (this.mode !== 'text') return null;

		const named = syntaxOfKey(key);
		if (named !== null) return named;
		if (isJson(this.#shown) || isJson(this.text)) return 'JSON';

		// A stored value that only resembles JSON is in some other format.
		const original = guessSyntax(this.#shown);
		return original === 'JSON' ? null : (original ?? guessSyntax(this.text));
	}

	/** The result of the last syntax check, if it failed and the text has not changed since. */
	get failedCheck(): FailedCheck | null {
		const isCurrent = this.mode === 'text' && this.#failedCheck?.text === this.text;
		return isCurrent ? this.#failedCheck : null;
	}

	/** Checks JSON and YAML. Returns whether the text can be saved without asking the user. */
	async checkSyntax(key: Bytes): Promise<boolean> {
		const syntax = this.syntax(key);
		this.#failedCheck = null;
		if (syntax !== 'JSON' && syntax !== 'YAML') return true;

		try {
			const firstError = syntax === 'JSON' ? jsonError : (await import('../value/yaml')).yamlError;
			const error = firstError(this.text);
			if (error === null) return true;

			// A value that never was valid YAML, such as a template, would be questioned on every save.
			const isGuessedYaml = syntax === 'YAML' && syntaxOfKey(key) === null;
			if (isGuessedYaml && firstError(this.#shown) !== null) return true;

			this.#failedCheck = { text: this.text, syntax, error };
		} catch {
			this.#failedCheck = { text: this.text, syntax, error: null };
		}
		return false;
	}

	/** Indents the text, if it is JSON that can be indented. Returns whether it is. */
	format(): boolean {
		const pretty = prettyJson(this.text);
		if (pretty === null) return false;

		this.text = pretty + this.text.slice(this.text.trimEnd().length);
		return true;
	}

	/** Returns the draft without its chosen file, which cannot be stored. */
	saved(): SavedDraft {
		const { text: original, encoding } = encodeText(this.original);
		const { base, mode, text, crlf } = this;
		return { base, original, encoding, mode: mode === 'file' ? 'text' : mode, text, crlf };
	}

	static restore({ base, original, encoding, mode, text, crlf }: SavedDraft): Draft {
		const draft = new Draft(base, decodeText(original, encoding));
		draft.mode = mode;
		draft.text = text;
		draft.crlf = crlf;
		draft.restored = true;
		return draft;
	}

	/** Switches the format; keeps the bytes if they can be represented in it. */
	setMode(mode: DraftMode): void {
		const now = this.bytes();
		if (now.ok && mode === 'text') {
			const text = asText(now.bytes);
			if (text === null) return;
			this.#setText((this.#compactEnd === null ? null : prettyJson(text)) ?? text);
		}
		if (now.ok && mode === 'hex') this.text = hexText(now.bytes);
		this.mode = mode;
	}

	/** Whether the bytes can be edited as text. */
	isText(): boolean {
		const now = this.bytes();
		return !now.ok || asText(now.bytes) !== null;
	}

	/** The bytes that would be saved. */
	bytes(): DraftBytes {
		if (this.mode === 'hex') return parseHex(this.text);
		if (this.mode === 'text') return { ok: true, bytes: this.#textBytes() };
		if (this.file === null) return { ok: false, reason: 'Choose a file.' };
		return { ok: true, bytes: this.file.bytes };
	}

	#textBytes(): Bytes {
		if (this.#compactEnd === null || !isJson(this.text)) {
			return toBytes(this.crlf ? toCrlf(this.text) : this.text);
		}
		return toBytes(compactJson(this.text) + this.#compactEnd);
	}

	/** Saves the value. Returns the revision if it was certainly saved, or else null. */
	async save(key: Bytes): Promise<number | null> {
		const value = this.bytes();
		if (!value.ok) return null;
		this.#failedCheck = null;
		const base = this.base;
		const condition: PutOptions = base === null ? { ifNoneMatch: '*' } : { ifMatch: base };
		const ttl = this.ttl === '' ? undefined : Number(this.ttl);
		const options = { ...condition, ttl, idempotencyKey: newIdempotencyKey() };
		this.#attempt = { value: value.bytes, options, base };
		return this.#send(key);
	}

	/** Overwrites the conflicting version, unless the syntax check asks the user first. */
	async overwrite(key: Bytes, current: Current): Promise<number | null> {
		this.base = current?.modRevision ?? null;
		this.saving = { state: 'editing' };
		return (await this.checkSyntax(key)) ? this.save(key) : null;
	}

	/** Retries the last save with the same request. */
	retry(key: Bytes): Promise<number | null> {
		return this.#send(key);
	}

	/** Reads the key to find out whether a save without a response was applied. */
	async check(key: Bytes): Promise<number | null> {
		const attempt = this.#attempt;
		const saving = this.saving;
		if (attempt === null || saving.state !== 'unknown') return null;
		this.saving = { ...saving, checking: true };
		try {
			const current = await readCurrent(key);
			const outcome = outcomeOf(attempt.base, attempt.value, current);
			if (outcome === 'written') {
				this.saving = { state: 'editing' };
				return current?.modRevision ?? null;
			}
			this.saving =
				outcome === 'changed'
					? { state: 'conflict', current }
					: { ...saving, checking: false, checked: 'not_written' };
		} catch (error) {
			this.saving = { state: 'unknown', error, checking: false, checked: null };
		}
		return null;
	}

	async #send(key: Bytes): Promise<number | null> {
		const attempt = this.#attempt;
		if (attempt === null) return null;
		this.saving = { state: 'saving' };
		try {
			const { revision } = await putKey(key, attempt.value, attempt.options);
			this.saving = { state: 'editing' };
			return revision;
		} catch (error) {
			this.saving = await this.#failure(key, error);
			return null;
		}
	}

	async #failure(key: Bytes, error: unknown): Promise<Saving> {
		if (isUnknown(error)) return { state: 'unknown', error, checking: false, checked: null };
		if (!isConflict(error)) return { state: 'failed', error };
		try {
			return { state: 'conflict', current: await readCurrent(key) };
		} catch (reason) {
			return { state: 'failed', error: reason };
		}
	}
}

async function readCurrent(key: Bytes): Promise<Current> {
	const found = await getKey(key);
	if (found === null) return null;
	const { value, mod_revision, version } = found.entry;
	return { value: value ?? new Uint8Array(), modRevision: mod_revision, version };
}

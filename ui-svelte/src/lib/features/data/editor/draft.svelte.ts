/**
 * Everything that the user has entered for one key: its name if it is new, its value and its time to
 * live. It outlasts a reload, and `Saver` writes it.
 *
 * The value is saved as it was typed. A text with CRLF line endings is edited with LF, and saved with
 * CRLF again.
 */
import { decodeText, encodeText } from '$lib/api/base64';
import { expires, type Entry } from '$lib/api/kv';
import { asText, display, fromEscapes, toBytes } from '$lib/format/key';
import { hexText, parseHex } from '$lib/keys/hex';
import { readable } from '$lib/keys/preview';
import { equal, type Bytes } from '$lib/keys/range';
import { compactJson, jsonError, prettyJson } from '../value/json';
import { toCrlf, toLf, usesCrlf } from '../value/line-endings';
import { guessSyntax, syntaxOfKey, type ParseError, type Syntax } from '../value/syntax';
import { Saver, type Content } from './saver.svelte';

export type DraftMode = 'text' | 'hex' | 'file';

export type DraftBytes = { ok: true; bytes: Bytes } | { ok: false; reason: string };

/** All that a draft holds. It is JSON data, so that no part can be forgotten when it is stored. */
export interface DraftFields {
	name: string;
	nameForm: 'text' | 'escapes';
	/** The edited text or hexadecimal digits. */
	text: string;
	textForm: 'text' | 'hex';
	/** Whether the value is that of `file` instead. */
	usesFile: boolean;
	/** Whether the lines of `text` are saved with CRLF endings. */
	crlf: boolean;
	file: { name: string; content: Encoded } | null;
	/** The new time to live in seconds; empty: the key keeps its expiry. */
	ttl: string;
	/** The revision that a save expects; null: the key must be absent. */
	base: number | null;
	/** The value at that revision. */
	original: Encoded;
	/** Whether the key had a lease or a deadline then. */
	expiring: boolean;
}

type Encoded = ReturnType<typeof encodeText>;

const decode = ({ text, encoding }: Encoded) => decodeText(text, encoding);

/** A text that failed the syntax check. */
export interface FailedCheck {
	readonly text: string;
	readonly syntax: Syntax;
	/** Null if the parser could not be loaded. */
	readonly error: ParseError | null;
}

const isJson = (text: string) => /^\s*[{[]/.test(text) && jsonError(text) === null;

const TTL_SECONDS_MAX = 31_536_000;

function textFields(text: string) {
	const crlf = usesCrlf(text);
	return { textForm: 'text', crlf, text: crlf ? toLf(text) : text } as const;
}

const hexFields = (value: Bytes) =>
	({ textForm: 'hex', crlf: false, text: hexText(value) }) as const;

export class Draft {
	readonly fields: DraftFields;
	/** Whether it began as the draft of a new key. */
	readonly wasNew: boolean;
	readonly saver = new Saver(this);
	#failedCheck = $state.raw<FailedCheck | null>(null);

	readonly original = $derived.by(() => decode(this.fields.original));
	readonly #originalText = $derived(readable(this.original) ?? '');

	/** The key; null while its name has an invalid escape. */
	readonly key = $derived.by(() => {
		const { name, nameForm } = this.fields;
		return nameForm === 'text' ? toBytes(name) : fromEscapes(name);
	});

	readonly #namedSyntax = $derived(this.key && syntaxOfKey(this.key));

	/** The bytes that would be saved. */
	readonly bytes: DraftBytes = $derived.by(() => {
		const { mode } = this;
		const { text, crlf, file } = this.fields;
		if (mode === 'hex') return parseHex(text);
		if (mode === 'text') return { ok: true, bytes: toBytes(crlf ? toCrlf(text) : text) };
		return file
			? { ok: true, bytes: decode(file.content) }
			: { ok: false, reason: 'Choose a file.' };
	});

	/** `restored`: whether the fields are from before a reload. */
	constructor(
		fields: DraftFields,
		readonly restored = false
	) {
		this.fields = $state(fields);
		this.wasNew = fields.base === null;
	}

	/** Starts to edit a stored `value`, as text if possible. Without an `entry`, the key is new. */
	static of(key: Bytes, entry: Entry | null = null, value: Bytes = new Uint8Array()): Draft {
		const name = display(key);
		const text = readable(value);
		const fields: DraftFields = {
			name: name.text,
			nameForm: name.binary ? 'escapes' : 'text',
			...(text === null ? hexFields(value) : textFields(text)),
			usesFile: false,
			file: null,
			ttl: '',
			base: entry?.mod_revision ?? null,
			original: encodeText(value),
			expiring: expires(entry)
		};

		// Derived values stop following once the component that has created them is destroyed.
		let draft!: Draft;
		$effect.root(() => void (draft = new Draft(fields)));
		return draft;
	}

	get mode(): DraftMode {
		return this.fields.usesFile ? 'file' : this.fields.textForm;
	}

	/** Whether the value or the time to live is not saved. */
	get changed(): boolean {
		const now = this.bytes;
		return !now.ok || !equal(now.bytes, this.original) || this.fields.ttl !== '';
	}

	/** Why it cannot be saved. */
	get invalid(): string | null {
		const now = this.bytes;
		if (!now.ok) return now.reason;
		const isTtl = /^\d*$/.test(this.fields.ttl) && Number(this.fields.ttl) <= TTL_SECONDS_MAX;
		return isTtl
			? null
			: 'The time to live must be a whole number of seconds, and at most one year';
	}

	/** The syntax that the text should have, judging by the key, the original value and the edit. */
	get syntax(): Syntax | null {
		if (this.mode !== 'text') return null;

		const named = this.#namedSyntax;
		if (named !== null) return named;
		if (isJson(this.#originalText) || isJson(this.fields.text)) return 'JSON';

		// A stored value that only resembles JSON is in some other format.
		const original = guessSyntax(this.#originalText);
		return original === 'JSON' ? null : (original ?? guessSyntax(this.fields.text));
	}

	/** The result of the last syntax check, if it failed and the text has not changed since. */
	get failedCheck(): FailedCheck | null {
		const isCurrent = this.mode === 'text' && this.#failedCheck?.text === this.fields.text;
		return isCurrent ? this.#failedCheck : null;
	}

	/** Checks JSON and YAML. Returns whether the text can be saved without asking the user. */
	async checkSyntax(): Promise<boolean> {
		const { syntax } = this;
		this.#failedCheck = null;
		if (syntax !== 'JSON' && syntax !== 'YAML') return true;

		try {
			const firstError = syntax === 'JSON' ? jsonError : (await import('../value/yaml')).yamlError;
			const error = firstError(this.fields.text);
			if (error === null) return true;

			// A value that never was valid YAML, such as a template, would be questioned on every save.
			const isGuessedYaml = syntax === 'YAML' && this.#namedSyntax === null;
			if (isGuessedYaml && firstError(this.#originalText) !== null) return true;

			this.#failedCheck = { text: this.fields.text, syntax, error };
		} catch {
			this.#failedCheck = { text: this.fields.text, syntax, error: null };
		}
		return false;
	}

	/** Indents the text, or removes its whitespace, if it is JSON that allows it. Returns whether it is. */
	layOut(layout: 'indented' | 'minified'): boolean {
		const { text } = this.fields;
		const json = layout === 'indented' ? prettyJson(text) : compactJson(text);
		if (json === null) return false;

		this.fields.text = json + text.slice(text.trimEnd().length);
		return true;
	}

	/** Switches the format. Returns why the value cannot be shown in it; null: it has switched. */
	setMode(mode: DraftMode): string | null {
		const { fields } = this;

		// Without a chosen file, the text applies again.
		if (fields.file === null) fields.usesFile = false;

		if (mode !== 'file' && mode !== this.mode) {
			const now = this.bytes;
			if (!now.ok) return now.reason;

			const text = asText(now.bytes);
			if (mode === 'hex') Object.assign(fields, hexFields(now.bytes));
			else if (text !== null) Object.assign(fields, textFields(text));
			else return 'The value is not valid UTF-8. Edit it as hex, or upload a file.';

			// From now on it would replace what is typed.
			fields.file = null;
		}

		fields.usesFile = mode === 'file';
		return null;
	}

	chooseFile(name: string, bytes: Bytes): void {
		this.fields.file = { name, content: encodeText(bytes) };
	}

	/** Returns what a save would write now; null if the draft is invalid. */
	content(): Content | null {
		const { key, bytes } = this;
		if (key === null || !bytes.ok || this.invalid !== null) return null;

		this.#failedCheck = null;
		const { ttl, expiring } = this.fields;
		return { key, value: bytes.bytes, ttl, keepsExpiry: expiring && ttl === '' };
	}

	/** Continues from `content`, which was saved as `revision`. What was entered since stays. */
	rebase({ value, ttl }: Content, revision: number): void {
		const { fields } = this;
		fields.base = revision;
		fields.original = encodeText(value);
		if (ttl !== '') fields.expiring = Number(ttl) > 0;
		if (fields.ttl === ttl) fields.ttl = '';
	}
}

/**
 * Parses keys and values from JSON lines, in the format of the API's export: `{"key":..,"value":..}`, with
 * `key_encoding` and `encoding` for base64. Other fields are ignored.
 *
 * No line is dropped silently: it is an entry, blank, or invalid with a reason.
 */
import { asText, toBytes } from '$lib/format/key';
import { keyId, type Bytes } from '$lib/keys/range';

/** The most operations in a transaction. */
export const BATCH_KEYS = 128;
/** The most bytes of keys and values in a transaction: well below the limit of a command. */
export const BATCH_BYTES = 2 << 20;

export interface ImportEntry {
	readonly key: Bytes;
	readonly value: Bytes;
}

export type Line =
	{ kind: 'entry'; entry: ImportEntry } | { kind: 'blank' } | { kind: 'invalid'; reason: string };

/** Parses one line. */
export function parseLine(line: string): Line {
	if (line.trim() === '') return { kind: 'blank' };
	let document: unknown;
	try {
		document = JSON.parse(line);
	} catch {
		return { kind: 'invalid', reason: 'is not valid JSON' };
	}
	if (typeof document !== 'object' || document === null || Array.isArray(document)) {
		return { kind: 'invalid', reason: 'is not a JSON object' };
	}
	const members = new Map<string, unknown>(Object.entries(document));
	// Without its lease, the key would stay forever.
	if (members.get('lease')) return { kind: 'invalid', reason: 'is a key with a lease' };
	const key = member(members, 'key', 'key_encoding');
	if (typeof key === 'string') return { kind: 'invalid', reason: key };
	if (key.length === 0) return { kind: 'invalid', reason: 'has an empty key' };
	const value = member(members, 'value', 'encoding');
	if (typeof value === 'string') return { kind: 'invalid', reason: value };
	return { kind: 'entry', entry: { key, value } };
}

/** Returns the bytes of a member, or the reason why it is invalid. */
function member(members: Map<string, unknown>, name: string, encoding: string): Bytes | string {
	const text = members.get(name);
	if (text === undefined) return `has no “${name}”`;
	if (typeof text !== 'string') return `has a “${name}” that is not a string`;
	const written = members.get(encoding);
	if (written === undefined || written === null) {
		// An unpaired surrogate has no UTF-8 encoding and would be replaced.
		const bytes = toBytes(text);
		return asText(bytes) === text ? bytes : `has a “${name}” with an unpaired surrogate`;
	}
	if (written !== 'base64') return `has an unknown “${encoding}”`;
	try {
		return Uint8Array.from(atob(text), (digit) => digit.charCodeAt(0));
	} catch {
		return `has a “${name}” that is not base64`;
	}
}

/** Collects entries into transactions. A transaction may write each key only once. */
export class Batcher {
	#entries: ImportEntry[] = [];
	#keys = new Set<string>();
	#bytes = 0;

	/** Adds an entry. If it does not fit into the current batch, returns that batch and starts a new one. */
	add(entry: ImportEntry): readonly ImportEntry[] | null {
		const bytes = entry.key.length + entry.value.length;
		const id = keyId(entry.key);
		const full =
			this.#entries.length >= BATCH_KEYS ||
			(this.#entries.length > 0 && this.#bytes + bytes > BATCH_BYTES) ||
			this.#keys.has(id);
		const done = full ? this.take() : null;
		this.#entries.push(entry);
		this.#keys.add(id);
		this.#bytes += bytes;
		return done;
	}

	/** Returns the current batch and starts a new one. */
	take(): readonly ImportEntry[] {
		const entries = this.#entries;
		this.#entries = [];
		this.#keys = new Set();
		this.#bytes = 0;
		return entries;
	}
}

/** Splits text that arrives in chunks into lines. */
export class Lines {
	#rest = '';

	/** Returns the lines that `part` completes. */
	add(part: string): string[] {
		const lines = (this.#rest + part).split('\n');
		this.#rest = lines.pop() ?? '';
		return lines;
	}

	/** Returns the last line, if the text did not end with a line break. */
	end(): string[] {
		const last = this.#rest;
		this.#rest = '';
		return last === '' ? [] : [last];
	}
}

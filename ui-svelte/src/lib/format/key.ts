// Keys are bytes. `\xNN` stands for a byte, and there is no other escape. A key that is not readable
// text, or that has such a sequence itself, is shown with escapes, so each text stands for one key.

const encoder = new TextEncoder();
const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

// Invisible characters: control and format characters (including direction marks), separators other
// than the plain space, and private and unassigned ones. `␣` is included because it marks spaces.
const INVISIBLE = /(?! )[\p{Cc}\p{Cf}\p{Z}\p{Co}\p{Cn}␣]/u;

/** Spaces that are easy to miss: at either end of a path segment, or several in a row. */
const HIDDEN_SPACE = /(?<=^|[/ ]) | (?=$|[/ ])/g;

const ESCAPE = /\\x([0-9a-f]{2})/i;

export type Shown = {
	text: string;
	/** Whether `text` is written with escapes. */
	binary: boolean;
};

/** Decodes UTF-8; null if `bytes` are not valid. */
export function asText(bytes: Uint8Array): string | null {
	try {
		return strict.decode(bytes);
	} catch {
		return null;
	}
}

/** Returns a key as text, or with escapes if it is binary or has invisible characters. */
export function display(bytes: Uint8Array): Shown {
	const plain = asText(bytes);
	if (plain === null) return { text: escapes(bytes), binary: true };
	if (!INVISIBLE.test(plain) && !ESCAPE.test(plain)) return { text: plain, binary: false };

	const characters = [...plain].map((char) =>
		char === '\\' || INVISIBLE.test(char) ? escapes(toBytes(char)) : char
	);
	return { text: characters.join(''), binary: true };
}

/** Like `display`, but shows hard-to-see spaces as `␣`. Not for text that is copied or edited. */
export function visibleName(bytes: Uint8Array): string {
	return display(bytes).text.replace(HIDDEN_SPACE, '␣');
}

/** Encodes text as UTF-8. */
export function toBytes(typed: string): Uint8Array {
	return encoder.encode(typed);
}

/** Writes each of `bytes` as `\xNN`. */
export function escapeAll(bytes: Uint8Array): string {
	return Array.from(bytes, (byte) => `\\x${byte.toString(16).padStart(2, '0')}`).join('');
}

/** Escapes backslashes, and every byte that is not printable ASCII. */
export function escapes(bytes: Uint8Array): string {
	const isPlain = (byte: number) => byte >= 0x20 && byte < 0x7f && byte !== 0x5c;
	const show = (byte: number) =>
		isPlain(byte) ? String.fromCharCode(byte) : escapeAll(Uint8Array.of(byte));
	return Array.from(bytes, show).join('');
}

/** Reads a name as `display` or `visibleName` shows it. */
export function fromShown(typed: string): Uint8Array {
	// Every second part is the digits of an escape.
	const parts = typed.replaceAll('␣', ' ').split(ESCAPE);
	const bytesOf = (part: string, at: number) =>
		at % 2 === 1 ? [parseInt(part, 16)] : [...toBytes(part)];
	return Uint8Array.from(parts.flatMap(bytesOf));
}

/** Like `fromShown`, but null if a backslash begins no escape, as in `\n`. */
export function fromEscapes(typed: string): Uint8Array | null {
	return typed.split(ESCAPE).some((part) => part.includes('\\')) ? null : fromShown(typed);
}

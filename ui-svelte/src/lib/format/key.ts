// Keys are bytes. Keys that are not readable text are shown with escapes, so that each text stands for
// exactly one key.

const encoder = new TextEncoder();
const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

// Invisible characters: control and format characters (including direction marks), separators other
// than the plain space, and private and unassigned ones. `␣` is included because it marks spaces.
const INVISIBLE = /(?! )[\p{Cc}\p{Cf}\p{Z}\p{Co}\p{Cn}␣]/u;

/** Spaces that are easy to miss: at either end of a path segment, or several in a row. */
const HIDDEN_SPACE = /(?<=^|[/ ]) | (?=$|[/ ])/g;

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
	if (!INVISIBLE.test(plain)) return { text: plain, binary: false };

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

/** Escapes every byte that is not printable ASCII as `\xNN`, and doubles backslashes. */
export function escapes(bytes: Uint8Array): string {
	let out = '';
	for (const byte of bytes) {
		if (byte === 0x5c) out += '\\\\';
		else if (byte >= 0x20 && byte < 0x7f) out += String.fromCharCode(byte);
		else out += `\\x${byte.toString(16).padStart(2, '0')}`;
	}
	return out;
}

/** The inverse of `escapes`; null if an escape is not one of `\\`, `\n`, `\r`, `\t`, `\0`, `\xNN`. */
export function fromEscapes(typed: string): Uint8Array | null {
	const out: number[] = [];
	const short: Record<string, number> = { '\\': 0x5c, n: 10, r: 13, t: 9, '0': 0 };
	for (let at = 0; at < typed.length;) {
		const char = String.fromCodePoint(typed.codePointAt(at) ?? 0);
		if (char !== '\\') {
			out.push(...encoder.encode(char));
			at += char.length;
			continue;
		}
		const next = typed[at + 1] ?? '';
		const hex = typed.slice(at + 2, at + 4);
		const byte = next === 'x' && /^[0-9a-f]{2}$/i.test(hex) ? parseInt(hex, 16) : short[next];
		if (byte === undefined) return null;
		out.push(byte);
		at += next === 'x' ? 4 : 2;
	}
	return Uint8Array.from(out);
}

/** Reads a search text, which may be a name as `visibleName` shows it. */
export function fromShown(typed: string): Uint8Array {
	const spaced = typed.replaceAll('␣', ' ');
	const hasEscapes = /\\x[0-9a-f]{2}/i.test(spaced);
	return (hasEscapes ? fromEscapes(spaced) : null) ?? toBytes(spaced);
}

// The keys and prefixes of roles and quotas, as people type and read them.
//
// A role or a quota with a mistyped prefix would silently apply to nothing. So a character that may
// have been meant as syntax is refused, and is written `\xNN` instead.
//
// The `axon` command has the same notation. `tests/cases/notation.json` keeps the two alike.

import { asText, escapeAll, fromShown, toBytes } from '$lib/format/key';
import type { Bytes } from './range';

/** What must be escaped, and its name in an error. */
const SPECIAL: readonly [RegExp, string][] = [
	[/\*/u, 'a *, but is not a pattern'],
	[/,/u, 'a comma, but is not a list'],
	[/\.(?=\.)/u, 'two dots, but is not a range'],
	[/\\/u, 'a backslash'],
	[/[ ␣]/u, 'a space'],
	[/^=/u, 'a = at its start'],
	[/^["'“”‘’]/u, 'a quote at its start'],
	[
		/(?! )[\p{Cc}\p{White_Space}\u00ad\u200b-\u200f\u202a-\u202e\u2060\u2066-\u2069\ufeff]/u,
		'an invisible character'
	]
];

/** Without an apostrophe, the text can go between the single quotes of a shell. */
const ESCAPED = new RegExp(["'", ...SPECIAL.map(([pattern]) => pattern.source)].join('|'), 'gu');

/** The lengths that a character may have in UTF-8. */
const CHARACTER_BYTES = [1, 2, 3, 4];
/** A byte that is not UTF-8 is held as this plus its value: a surrogate, which no text has alone. */
const INVALID_BASE = 0xdc00;

/** Formats a key or a prefix, so that `parseKey` and `parsePrefix` read it back. */
export function formatKey(key: Bytes): string {
	const escaped = toText(key).replace(ESCAPED, (special) => escapeAll(toBytes(special)));
	return escaped.replace(/\p{Surrogate}/gu, (invalid) =>
		escapeAll(Uint8Array.of(invalid.charCodeAt(0) - INVALID_BASE))
	);
}

function toText(key: Bytes): string {
	let text = '';
	for (let at = 0; at < key.length;) {
		const characterOf = (length: number) => asText(key.subarray(at, at + length));
		const length = CHARACTER_BYTES.find((length) => characterOf(length) !== null);

		text += characterOf(length ?? 1) ?? String.fromCharCode(INVALID_BASE + (key[at] ?? 0));
		at += length ?? 1;
	}
	return text;
}

/** Parses a key, which is not empty. Returns a sentence if it is invalid. */
export function parseKey(text: string): Bytes | string {
	if (text === '') return 'The key or the prefix is empty';

	const withoutEscapes = text.replace(/\\x[0-9a-fA-F]{2}/g, '_');
	const [, what] = SPECIAL.find(([pattern]) => pattern.test(withoutEscapes)) ?? [];
	if (what === undefined) return fromShown(text);
	return `"${text}" has ${what}. If you mean that, write ${formatKey(fromShown(text))}`;
}

/** Like `parseKey`, for a prefix, which may end with `*`. Only `*` alone is the empty prefix. */
export function parsePrefix(text: string): Bytes | string {
	return text === '*' ? new Uint8Array() : parseKey(text.replace(/\*$/, ''));
}

/** Extracts the readable parts of a binary value, like the `strings` command. */

/** Shorter runs of printable characters are usually accidental. */
const STRING_CHARACTERS_MIN = 4;

/** Control characters, and the replacement for bytes that are not UTF-8. */
const UNREADABLE = /[\p{C}\ufffd]/u;

export function readableStrings(value: Uint8Array): string[] {
	const runs = new TextDecoder().decode(value).split(UNREADABLE);
	return runs.filter((run) => run.trim().length >= STRING_CHARACTERS_MIN);
}

/** Whether strings make up most of a value. Compressed or encrypted data has only a few. */
export function isMostlyStrings(value: Uint8Array): boolean {
	return readableStrings(value).join('').length > value.length / 2;
}

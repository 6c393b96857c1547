/** Formats values for one line. */
import type { Entry } from '$lib/api/kv';
import { asText, display } from '$lib/format/key';
import { hexDigits } from './hex';
import { isMostlyStrings, readableStrings } from './strings';

const HEX_BYTES = 12;

/** Bytes of a value that fit on one line. */
const LINE_BYTES = 160;

/** Returns the start of a value, or the first strings of a binary value that has many. */
export function valuePreview(entry: Entry): string {
	const start = entry.value?.subarray(0, LINE_BYTES) ?? new Uint8Array();
	const showsStrings = readable(start, true) === null && isMostlyStrings(start);
	return showsStrings ? `(binary) ${readableStrings(start).join(' · ')}` : exactPreview(entry);
}

/** Returns the start of a value as text, or else as hexadecimal digits. */
function exactPreview(entry: Entry): string {
	const { size } = entry;
	if (entry.value === null) return '';
	if (size === 0) return '(empty)';
	const value = entry.value.subarray(0, LINE_BYTES);
	const more = size !== null && size > value.length ? '…' : '';
	const text = readable(value, value.length < entry.value.length);
	if (text !== null)
		return display(new TextEncoder().encode(text.replace(/\s+/g, ' '))).text + more;
	const rest = value.length > HEX_BYTES ? ' …' : more;
	return `0x${hexDigits(value.subarray(0, HEX_BYTES))}${rest}`;
}

/** Bytes that a preview shows before the first difference of two values. */
const CONTEXT_BYTES = 24;

/** Returns a value like `exactPreview`, but from shortly before it differs from `other`. */
export function differencePreview(entry: Entry, other: Entry | null): string {
	const { value, size } = entry;
	const compared = other?.value;
	if (!value || !compared) return exactPreview(entry);

	let same = 0;
	while (same < value.length && value[same] === compared[same]) same += 1;

	const isText = readable(value, value.length !== size) !== null;
	const differs = same < Math.max(value.length, compared.length);
	const isInView = same < (isText ? LINE_BYTES / 2 : HEX_BYTES);
	if (!differs || isInView) return exactPreview(entry);

	// Text starts at a character, not at one of its continuation bytes.
	let from = isText ? same - CONTEXT_BYTES : same - 1;
	while (isText && ((value[from] ?? 0) & 0xc0) === 0x80) from -= 1;
	return `…${exactPreview({ ...entry, value: value.subarray(from), size: size && size - from })}`;
}

/** Control characters: a value that contains one is shown as hex. */
// eslint-disable-next-line no-control-regex -- matching them is the purpose
const CONTROL = /[\u0000-\u0008\u000e-\u001f]/;

/** Returns the bytes as text, if they are readable text. */
export function readable(bytes: Uint8Array, cut = false): string | null {
	const text = beginningOf(bytes, cut);
	return text === null || CONTROL.test(text) ? null : text;
}

/** Returns the bytes as text. With `cut`, an incomplete character at the end is left out. */
function beginningOf(bytes: Uint8Array, cut: boolean): string | null {
	const whole = asText(bytes);
	if (whole !== null || !cut) return whole;
	for (let less = 1; less <= 3; less += 1) {
		const text = asText(bytes.subarray(0, bytes.length - less));
		if (text !== null) return text;
	}
	return null;
}

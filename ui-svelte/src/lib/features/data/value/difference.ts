/** The difference of two values. */
import { asText } from '$lib/format/key';
import { hexText } from '$lib/keys/hex';
import { equal } from '$lib/keys/range';
import { prettyJson } from './json';

/** The difference of two values: as text if both are text, or else as hexadecimal bytes. */
export type Difference =
	{ kind: 'same' } | { kind: 'json' | 'text' | 'hex'; before: string; after: string };

/** The most bytes to compare in hex; each becomes three characters. */
const HEX_BYTES_MAX = 64 << 10;

export function difference(before: Uint8Array, after: Uint8Array): Difference {
	if (equal(before, after)) return { kind: 'same' };
	const [old, now] = [asText(before), asText(after)];
	if (old === null || now === null) return { kind: 'hex', before: cut(before), after: cut(after) };
	const [oldJson, nowJson] = [prettyJson(old), prettyJson(now)];
	// Values that differ only in whitespace are compared as they are.
	if (oldJson === nowJson) return { kind: 'text', before: old, after: now };
	return { kind: 'json', before: oldJson ?? old, after: nowJson ?? now };
}

function cut(bytes: Uint8Array): string {
	const left = bytes.length - HEX_BYTES_MAX;
	const text = hexText(bytes.subarray(0, HEX_BYTES_MAX));
	return left > 0 ? `${text}\n… ${left} more bytes` : text;
}

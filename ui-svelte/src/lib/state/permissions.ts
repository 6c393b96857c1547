// What permissions allow, by the server's rules. The server decides; the pages only avoid offering what it refuses.

import type { Permission } from '$lib/api/access';
import { decodeText } from '$lib/api/base64';
import { compare, prefixEnd, successor, type Bytes } from '$lib/keys/range';

export type Keys = { key: Bytes } | { prefix: Bytes };

/** The keys from `start` to before `end`; null: it has no end. */
type Range = { start: Bytes; end: Bytes | null };

const rangeOf = (keys: Keys): Range =>
	'key' in keys
		? { start: keys.key, end: successor(keys.key) }
		: { start: keys.prefix, end: prefixEnd(keys.prefix) };

/** Returns the key or the prefix of a permission; null if it is for another range. */
export function keysOf({ key, prefix, start, end, key_encoding }: Permission): Keys | null {
	if (key !== undefined) return { key: decodeText(key, key_encoding) };
	if (start !== undefined || end !== undefined) return null;
	return { prefix: decodeText(prefix ?? '', key_encoding) };
}

function permittedRange(permission: Permission): Range {
	const keys = keysOf(permission);
	if (keys !== null) return rangeOf(keys);
	const { start = '', end, key_encoding: encoding } = permission;
	return { start: decodeText(start, encoding), end: end ? decodeText(end, encoding) : null };
}

/** Whether `permissions` together cover all of `keys`. */
export function covers(permissions: readonly Permission[], keys: Keys): boolean {
	const wanted = rangeOf(keys);
	let from = wanted.start;
	const ranges = permissions.map(permittedRange).sort((a, b) => compare(a.start, b.start));
	for (const { start, end } of ranges) {
		// The empty key does not exist.
		if (compare(start, from.length === 0 ? Uint8Array.of(0) : from) > 0) return false;
		if (end === null || (wanted.end !== null && compare(end, wanted.end) >= 0)) return true;
		if (compare(end, from) > 0) from = end;
	}
	return false;
}

/** Functions on keys, which are bytes in bytewise order. */

export type Bytes = Uint8Array;

/** Compares in the order of the store: below 0 if `a` comes first, 0 if both are equal. */
export function compare(a: Uint8Array, b: Uint8Array): number {
	const shared = Math.min(a.length, b.length);
	for (let i = 0; i < shared; i += 1) {
		const difference = (a[i] ?? 0) - (b[i] ?? 0);
		if (difference !== 0) return difference;
	}
	return a.length - b.length;
}

export function equal(a: Uint8Array, b: Uint8Array): boolean {
	return a.length === b.length && compare(a, b) === 0;
}

export function startsWith(key: Uint8Array, prefix: Uint8Array): boolean {
	return key.length >= prefix.length && equal(key.subarray(0, prefix.length), prefix);
}

/** Returns the longest prefix that all of `keys` have. */
export function commonPrefix([first = new Uint8Array(), ...others]: readonly Bytes[]): Bytes {
	const end = first.findIndex((byte, at) => others.some((key) => key[at] !== byte));
	return end === -1 ? first : first.slice(0, end);
}

export function concat(a: Uint8Array, b: Uint8Array): Bytes {
	const both = new Uint8Array(a.length + b.length);
	both.set(a);
	both.set(b, a.length);
	return both;
}

/** Returns the first possible key after `key`. */
export function successor(key: Uint8Array): Bytes {
	return concat(key, Uint8Array.of(0));
}

/** Returns the exclusive end of the keys with `prefix`; null: the range has no end. */
export function prefixEnd(prefix: Uint8Array): Bytes | null {
	const end = Uint8Array.from(prefix);
	for (let last = end.length - 1; last >= 0; last -= 1) {
		const byte = end[last] ?? 0;
		if (byte < 0xff) {
			end[last] = byte + 1;
			return end.slice(0, last + 1);
		}
	}
	return null;
}

/** Returns a string that identifies `key`, for maps and `{#each}`. */
export function keyId(key: Uint8Array): string {
	let id = '';
	for (const byte of key) id += String.fromCharCode(byte);
	return id;
}

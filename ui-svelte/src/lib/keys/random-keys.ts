// For tests: keys that are made of what a notation may misread.

import { toBytes } from '$lib/format/key';
import type { Bytes } from './range';

const TEXTS = [...'a.*,=\\ \'"“␣é😀\n\0\u00a0\u200b/', 'read', 'x64', '\\x64', '..'];
const PARTS = [...TEXTS.map(toBytes), Uint8Array.of(0xff), Uint8Array.of(0xc3)];

/** Returns the same `count` keys in every run. */
export function randomKeys(count: number): Bytes[] {
	let state = 138;
	function below(limit: number): number {
		state = (state * 48_271) % 0x7fff_ffff;
		return state % limit;
	}

	const part = () => [...(PARTS[below(PARTS.length)] ?? [])];
	const key = () => Uint8Array.from(Array.from({ length: 1 + below(6) }, part).flat());
	return Array.from({ length: count }, key);
}

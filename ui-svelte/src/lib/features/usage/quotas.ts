import { display } from '$lib/format/key';
import type { Bytes } from '$lib/keys/range';

/** Names the keys of a quota, within a sentence. */
export const scopeOf = (prefix: Bytes) =>
	prefix.length === 0 ? 'the whole store' : display(prefix).text;

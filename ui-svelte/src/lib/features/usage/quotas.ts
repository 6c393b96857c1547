import type { Bytes } from '$lib/keys/range';
import { keyLabel } from '$lib/keys/shorten';

/** Names the keys of a quota, within a sentence. */
export const scopeOf = (prefix: Bytes) =>
	prefix.length === 0 ? 'the whole store' : keyLabel(prefix);

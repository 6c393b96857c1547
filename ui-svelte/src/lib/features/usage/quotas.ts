import { formatKey } from '$lib/keys/notation';
import type { Bytes } from '$lib/keys/range';
import { LABEL_CHARACTERS_MAX, shorten } from '$lib/keys/shorten';

/** The same for all cards of the page, so that their figures agree. */
export const POLL_EVERY_MS = 5_000;

/** Names the keys of a quota, within a sentence. */
export const scopeOf = (prefix: Bytes) =>
	prefix.length === 0 ? 'the whole store' : shorten(formatKey(prefix), LABEL_CHARACTERS_MAX);

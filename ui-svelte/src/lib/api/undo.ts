// Undo: a plan, and the same request to apply it.

import { successor } from '../keys/range';
import { request } from './client';
import type { Encoding } from './types';

/** The changes to undo: those of a revision, or since a time. */
export type Selection = ({ revision: number } | { since: number }) & {
	/** The last revision to undo. Default: `revision`, or else the latest. */
	until?: number;
	keys: { key: Uint8Array } | { prefix: Uint8Array };
	user?: string | undefined;
	/** Whether it may undo only a part of a revision. */
	partial: boolean;
};

interface Key {
	key: string;
	key_encoding?: Encoding;
}

export interface Undo {
	/** The revision at which it was planned; after it is applied, that of the store. */
	revision: number;
	restore_count: number;
	/** The number of keys to restore that were absent, and are deleted. */
	delete_count: number;
	skipped_count: number;
	/** The number of keys that a step has left for later. */
	remaining_count: number;
	/** The first keys. Each gets the value and the expiry that it had at the revision `to`. */
	restore: (Key & { to: number; deletes: boolean })[];
	skipped: Skipped[];
}

export interface Skipped extends Key {
	reason: 'changed' | 'linked' | 'too_large' | 'expired' | 'lock';
	user?: string;
}

function options({ keys, ...changes }: Selection, step?: number) {
	const range = 'key' in keys ? { start: keys.key, end: successor(keys.key) } : keys;
	return { query: { ...changes, ...range, step, limit: 100 }, timeoutMs: 120_000 };
}

export const planUndo = (selection: Selection) =>
	request<Undo>('GET', '/v1/undo', options(selection));

/** Restores about `step` keys, or else all. Needs `until` with `since`. It is safe to repeat. */
export const applyUndo = (selection: Selection, step?: number) =>
	request<Undo>('POST', '/v1/undo', options(selection, step));

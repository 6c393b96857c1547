import { live } from '$lib/live/cluster.svelte';
import type { Keys } from '$lib/state/permissions';
import { session } from '$lib/state/session.svelte';

/** Returns why `keys` cannot be changed now, as of the revision `past`; without `keys`, why none can. */
export function readOnlyReason(keys?: Keys, past: number | null = null): string | null {
	// Each change has a condition, which is a read.
	if (!session.may('write', keys) || !session.may('read', keys)) {
		if (keys === undefined) return 'You do not have permission to change keys';
		return `You do not have permission to change ${'key' in keys ? 'this key' : 'all keys with this prefix'}`;
	}
	return live.canWrite.reason ?? (past === null ? null : 'Past revisions are read-only');
}

import { page } from '$app/state';
import { live } from '$lib/live/cluster.svelte';
import type { Keys } from '$lib/state/permissions';
import { session } from '$lib/state/session.svelte';
import { parseViewState } from './url';

/** Returns the past revision that the page shows; null: the latest. Actions take it from here. */
export function viewedRevision(): number | null {
	return page.route.id === '/data' ? parseViewState(page.url.search).at : null;
}

/** Returns why `keys` cannot be changed from this view; without `keys`, why none can. */
export function readOnlyReason(keys?: Keys): string | null {
	return undoReason(keys) ?? (viewedRevision() === null ? null : 'Past revisions are read-only');
}

/** Returns why changes of `keys` cannot be undone. An undo previews the present, whatever the view. */
export function undoReason(keys?: Keys): string | null {
	// Each change has a condition, which is a read.
	if (!session.may('write', keys) || !session.may('read', keys)) {
		if (keys === undefined) return 'You do not have permission to change keys';
		return `You do not have permission to change ${'key' in keys ? 'this key' : 'all keys with this prefix'}`;
	}
	return live.canWrite.reason;
}

/**
 * Unsaved drafts by key. They are kept while another key or page is open, and when the page is
 * reloaded, until the user signs out.
 */
import { SvelteMap } from 'svelte/reactivity';
import { keepUnsaved } from '$lib/state/unsaved';
import { Draft, type DraftFields } from './draft.svelte';

/** The id of the draft of a new key. No key is empty. */
export const NEW_KEY = '';

export const drafts = new SvelteMap<string, Draft>();

void keepUnsaved<[string, DraftFields][]>('drafts-by-key', {
	snapshot() {
		const unsaved = [...drafts].filter(([id, draft]) => id === NEW_KEY || draft.changed);
		return unsaved.length === 0 ? null : unsaved.map(([id, draft]) => [id, draft.fields]);
	},
	restore(stored) {
		for (const [id, fields] of stored) drafts.set(id, new Draft(fields, true));
	}
});

/** Unsaved drafts by key. They are kept while another key or page is open, and when the page is reloaded. */
import { SvelteMap } from 'svelte/reactivity';
import { Draft, type SavedDraft } from './draft.svelte';

const NAME = 'axon.drafts';

export const drafts = new SvelteMap<string, Draft>(restored());

function restored(): [string, Draft][] {
	try {
		const saved = JSON.parse(sessionStorage.getItem(NAME) ?? '[]') as [string, SavedDraft][];
		sessionStorage.removeItem(NAME);
		return saved.map(([id, draft]) => [id, Draft.restore(draft)]);
	} catch {
		// A browser may deny the storage.
		return [];
	}
}

/** Stores the drafts until the page is loaded again. Returns whether all of them are stored. */
export function storeDrafts(): boolean {
	const changed = [...drafts].filter(([, draft]) => draft.changed);
	try {
		const saved = changed.map(([id, draft]) => [id, draft.saved()]);
		if (saved.length > 0) sessionStorage.setItem(NAME, JSON.stringify(saved));
		return changed.every(([, draft]) => draft.mode !== 'file');
	} catch {
		// Too large, or denied.
		return changed.length === 0;
	}
}

/** Before the page is left: stores the drafts, or lets the browser ask if that is not possible. */
function onbeforeunload(event: BeforeUnloadEvent): void {
	if (!storeDrafts()) event.preventDefault();
}

if (typeof window !== 'undefined') addEventListener('beforeunload', onbeforeunload);

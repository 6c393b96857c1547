/**
 * Unsaved drafts by key. They are kept while another key or page is open, and when the page is
 * reloaded, until the user signs out.
 */
import { SvelteMap } from 'svelte/reactivity';
import { userData } from '$lib/state/user-data';
import { Draft, type SavedDraft } from './draft.svelte';

const NAME = 'drafts';

export const drafts = new SvelteMap<string, Draft>();

function restoreDrafts(): void {
	const stored = userData.get('sessionStorage', NAME);
	if (stored === null) return;
	userData.set('sessionStorage', NAME, '[]');

	const saved = JSON.parse(stored) as [string, SavedDraft][];
	for (const [id, draft] of saved) drafts.set(id, Draft.restore(draft));
}

/** Stores the drafts until the page is loaded again. Returns whether all of them are stored. */
function storeDrafts(): boolean {
	const changed = [...drafts].filter(([, draft]) => draft.changed);
	if (changed.length === 0) return true;

	const saved = changed.map(([id, draft]) => [id, draft.saved()]);
	const isStored = userData.set('sessionStorage', NAME, JSON.stringify(saved));
	return isStored && changed.every(([, draft]) => draft.mode !== 'file');
}

/** Before the page is left: stores the drafts, or lets the browser ask if that is not possible. */
function onbeforeunload(event: BeforeUnloadEvent): void {
	if (userData.isOpen() && !storeDrafts()) event.preventDefault();
}

void userData.opened.then(() => {
	addEventListener('beforeunload', onbeforeunload);
	restoreDrafts();
});

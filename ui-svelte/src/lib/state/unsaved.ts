// Keeps what the user has entered and not saved when the page is reloaded, until they sign out.

import { userData } from './user-data';

interface Unsaved<T> {
	/** Returns what there is to lose, as JSON data; null: nothing. */
	snapshot: () => T | null;
	restore: (snapshot: T) => void;
}

/** Stores a snapshot whenever the page is left. The browser asks first: closing the tab discards it. */
export async function keepUnsaved<T>(name: string, { snapshot, restore }: Unsaved<T>) {
	await userData.opened;

	const stored = JSON.parse(userData.get('sessionStorage', name) ?? 'null') as T | null;
	userData.set('sessionStorage', name, 'null');
	if (stored !== null) restore(stored);

	addEventListener('beforeunload', (event) => {
		const unsaved = snapshot();
		userData.set('sessionStorage', name, JSON.stringify(unsaved));
		if (unsaved !== null && userData.isOpen()) event.preventDefault();
	});
}

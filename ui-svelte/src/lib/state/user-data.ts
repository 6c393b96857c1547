// What the browser keeps for the user who is signed in, such as drafts. It outlasts a reload and an
// expired session, and ends when the user signs out or another one signs in.
//
// The name of an entry contains the API's path, the time of the last sign-out and the user. So a
// tab that has missed a sign-out does not find its entries again either.

import { ROOT } from '$lib/api/credentials';
import { store, stored } from './stored';

type Area = 'localStorage' | 'sessionStorage';

const ALL_USERS = `axon.user${ROOT} `;
const SIGNED_OUT = `signed-out${ROOT}`;

const sinceSignOut = () => `${ALL_USERS}${stored(SIGNED_OUT)} `;

/** What the names of the user's entries start with; null: there is no user. */
let prefix: string | null = null;
let onopen: () => void;

function removeEntries(matches: (name: string) => boolean): void {
	try {
		for (const storage of [localStorage, sessionStorage]) {
			for (const name of Object.keys(storage).filter(matches)) storage.removeItem(name);
		}
	} catch {
		// The browser denies its storage, so there are none.
	}
}

export const userData = {
	/** Resolves when the user is known. Until then there is nothing to get. */
	opened: new Promise<void>((resolve) => (onopen = resolve)),

	isOpen: () => prefix !== null,

	/** Whether another tab has signed out since this one was opened. */
	isSignedOut: () => prefix !== null && !prefix.startsWith(sinceSignOut()),

	/** Selects the entries of `user`, and removes those of all others. */
	open(user: string | null): void {
		const own = `${sinceSignOut()}${user ?? ''} `;
		removeEntries((name) => name.startsWith(ALL_USERS) && !name.startsWith(own));
		prefix = own;
		onopen();
	},

	/** Removes the user's entries. The page stores no more of them. */
	close(): void {
		removeEntries((name) => prefix !== null && name.startsWith(prefix));
		prefix = null;
	},

	/** Tells the other tabs that the user has signed out. */
	signOut: () => store(SIGNED_OUT, String(Date.now())),

	get(area: Area, name: string): string | null {
		try {
			return window[area].getItem(prefix + name);
		} catch {
			return null;
		}
	},

	/** Returns whether the value was stored: it may be too large, or the storage denied. */
	set(area: Area, name: string, value: string): boolean {
		try {
			if (prefix !== null) window[area].setItem(prefix + name, value);
			return prefix !== null;
		} catch {
			return false;
		}
	}
};

// Where the API is, and the token for it.
//
// The token is sent as a header, not as a cookie: a browser sends cookies to all ports of a host, and with the
// requests of other sites.

import { resolve } from '$app/paths';

type Host = 'launcher' | 'node' | 'service';

/** The program that has served this page. Vite does not say: it forwards to a launcher. */
export const HOST = (globalThis.document?.documentElement.dataset['host'] ?? 'launcher') as Host;

/**
 * The path of the API: empty, or that of a proxy or a service. The pages are at `/ui` below it,
 * except those of the launcher.
 */
export const ROOT = resolve('/').replace(HOST === 'launcher' ? /\/$/ : /\/ui\/$/, '');

/** The name of the token in the browser's storage. */
export const TOKEN_ENTRY = `axon.token${ROOT}`;

/** The token if the browser denies its storage. */
let unstored: string | null = null;

export const token = {
	get(): string | null {
		try {
			return sessionStorage.getItem(TOKEN_ENTRY) ?? localStorage.getItem(TOKEN_ENTRY);
		} catch {
			return unstored;
		}
	},

	/** All tabs share a login token, which expires. A token that was pasted ends with its tab. */
	set(value: string, kind: 'login' | 'pasted'): void {
		this.clear();
		unstored = value;
		try {
			(kind === 'login' ? localStorage : sessionStorage).setItem(TOKEN_ENTRY, value);
		} catch {
			// It lasts as long as the page.
		}
	},

	/** Whether it is a login token, which signing out revokes. Others are in use elsewhere. */
	isLoginToken(): boolean {
		try {
			return (
				sessionStorage.getItem(TOKEN_ENTRY) === null && localStorage.getItem(TOKEN_ENTRY) !== null
			);
		} catch {
			return false;
		}
	},

	/** Forgets the token of this tab, and by default also the one that all tabs share. */
	clear(tabs: 'all' | 'this' = 'all'): void {
		unstored = null;
		try {
			sessionStorage.removeItem(TOKEN_ENTRY);
			if (tabs === 'all') localStorage.removeItem(TOKEN_ENTRY);
		} catch {
			// Nothing was stored.
		}
	}
};

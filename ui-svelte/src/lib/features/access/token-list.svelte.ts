// The named tokens that the user can rotate: their own, or all for an administrator.

import { listTokens } from '$lib/api/access';
import { session } from '$lib/state/session.svelte';
import { currentTokens, type NamedToken } from './expiry';

class TokenList {
	all = $state.raw<NamedToken[]>([]);
	/** Why the last load has failed. */
	error = $state.raw<unknown>(null);

	async load(): Promise<void> {
		try {
			this.all = currentTokens(await listTokens(session.may('admin') ? 'all' : 'own'));
			this.error = null;
		} catch (error) {
			this.error = error;
		}
	}
}

export const tokens = new TokenList();

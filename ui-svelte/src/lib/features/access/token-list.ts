import { listTokens } from '$lib/api/access';
import { Resource } from '$lib/state/resource.svelte';
import { session } from '$lib/state/session.svelte';
import { currentTokens, type NamedToken } from './expiry';

/** Loads the named tokens that the user can rotate: their own, or all for an administrator. */
export function followTokens(everyMs: number): Resource<NamedToken[]> {
	const load = async () => currentTokens(await listTokens(session.may('admin') ? 'all' : 'own'));
	return new Resource(load, { everyMs }).follow();
}

// Where programs reach the API.

import { ROOT } from '../api/credentials';
import type { Node } from '../api/types';
import { live } from './cluster.svelte';

/** Returns the URL of a node's API; null if a proxy or a service chooses it. */
export function urlOf({ id, address }: Node): string | null {
	if (id === live.servedBy) return location.origin + ROOT;
	if (ROOT !== '' || address === '') return null;
	// The launcher's nodes are on its machine, without TLS.
	return `${live.hasLauncher ? 'http:' : location.protocol}//${address}`;
}

/** Returns the URLs of the nodes that respond; at least one. */
export function endpoints(): [string, ...string[]] {
	const responding = live.nodes.filter(({ role }) => role !== null);
	const [first = location.origin + ROOT, ...rest] = responding.flatMap((node) => urlOf(node) ?? []);
	return [first, ...rest];
}

// The texts of the banners.

import type { Cluster, Node } from '$lib/api/types';

/** `a`, `a or b`, `a, b or c`. */
export function list(names: readonly string[], last: 'or' | 'and'): string {
	if (names.length < 2) return names.join('');
	return `${names.slice(0, -1).join(', ')} ${last} ${names.at(-1)}`;
}

/** Returns the voters that are not running. */
export function missing(cluster: Cluster, nodes: readonly Node[]): string[] {
	return cluster.voters.filter(
		(name) => nodes.find((node) => node.id === name)?.state !== 'running'
	);
}

/** Names the nodes to start to regain the quorum. */
export function remedy(cluster: Cluster, nodes: readonly Node[]): string {
	const names = missing(cluster, nodes);
	const need = cluster.quorum - cluster.online;
	if (names.length === 0 || need < 1) return '';
	if (need >= names.length) return `Start ${list(names, 'and')}.`;
	return need === 1 ? `Start ${list(names, 'or')}.` : `Start ${need} of ${list(names, 'and')}.`;
}

/** Returns the action that brings a node back, if there is one. */
export function recoveryAction(node: Node | undefined): 'start' | 'restart' | null {
	if (['stopped', 'crashed', 'unreachable'].includes(node?.state ?? '')) return 'start';
	return node?.state === 'unhealthy' ? 'restart' : null;
}

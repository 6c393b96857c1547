// What an operator runs where no launcher does.

import type { Node } from '$lib/api/types';
import { session } from '$lib/state/session.svelte';

const isLoopback = ({ address }: Node) => /^(127\.|\[::1\]|localhost:)/.test(address);

/** Returns the command of a new node beside `nodes`, with the options that let it `join`. */
export function joinCommand(nodes: readonly Node[], flags = ''): string {
	const local = nodes.every(isLoopback);
	// A node without a token would serve everybody what the others protect with theirs.
	const token = !local || session.hasToken ? ' --token-file FILE' : '';
	return `axon-server run --name NAME --data-dir DIR --listen ${local ? '127.0.0.1:0' : 'HOST:9000'}${token} ${flags}`.trimEnd();
}

/** Returns the commands that stop a node if it runs, and start it. */
export function restartCommand({ id, address, role, pid }: Node): string {
	const stop = role === null || pid === null ? '' : `kill ${pid}\n`;
	return `${stop}axon-server run --name ${id} --data-dir DIR --listen ${address} ...`;
}

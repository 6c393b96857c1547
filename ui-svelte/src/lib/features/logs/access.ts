import type { Node } from '$lib/api/types';
import { session } from '$lib/state/session.svelte';

/** Whether the user can open the log of a node. Only the launcher has logs, for its own nodes. */
export function canOpenLog(node: Node | undefined): boolean {
	return node?.managed === true && session.may('operator');
}

import type { Cluster, Node, Operation } from '$lib/api/types';
import { diagnose, disagreement, type Diagnosis } from './diagnosis';

export interface Notes {
	diagnosis: Diagnosis | null;
	/** The node's view of the leader, if it differs from the cluster's. */
	differs: string | null;
	/** The running operation on the node. */
	operation: Operation | null;
}

/** Returns the notes on a node. */
export function notesOf(
	node: Node,
	cluster: Cluster | null,
	operations: readonly Operation[],
	nameOf: (id: number | null) => string | null,
	now: number
): Notes {
	const here = (operation: Operation) =>
		operation.state === 'running' && operation.node === node.id;
	return {
		diagnosis: diagnose(node, now),
		differs: disagreement(node, cluster, nameOf),
		operation: operations.find(here) ?? null
	};
}

export function hasNotes({ diagnosis, differs, operation }: Notes): boolean {
	return diagnosis !== null || differs !== null || operation !== null;
}

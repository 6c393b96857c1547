import type { NodeAction } from '$lib/api/nodes';
import type { DryRun, Node, Operation } from '$lib/api/types';
import type { Deed } from '$lib/state/action.svelte';

/** The actions on a node, in the order of menus. */
export const ACTIONS: readonly NodeAction[] = [
	'start',
	'restart',
	'stop',
	'transfer',
	'promote',
	'kill',
	'replace',
	'decommission'
];

/** Returns the actions on a node. Without the launcher, `start` and `restart` only show what to run. */
export function actionsOn({ managed, role }: Node): readonly NodeAction[] {
	if (managed) return ACTIONS;
	return [role === null ? 'start' : 'restart', 'transfer', 'promote', 'decommission'];
}

/** Actions that the server rejects if they would lose the quorum. It always carries out the others. */
export const GUARDED: readonly NodeAction[] = ['promote', 'transfer', 'replace', 'decommission'];

/** Actions that are allowed while another operation runs on the node. */
const ALWAYS_ALLOWED: readonly NodeAction[] = ['stop', 'kill'];

export const ACTION_LABEL: Record<NodeAction, string> = {
	start: 'Start',
	stop: 'Stop',
	restart: 'Restart',
	kill: 'Kill process',
	promote: 'Promote to voter',
	transfer: 'Transfer leadership here',
	replace: 'Replace node',
	decommission: 'Decommission'
};

const PARTICIPLES: Record<NodeAction, string> = {
	start: 'started',
	stop: 'stopped',
	restart: 'restarted',
	kill: 'killed',
	promote: 'promoted',
	transfer: 'made the leader',
	replace: 'replaced',
	decommission: 'decommissioned'
};

export const deedOf = (action: NodeAction, name: string): Deed => ({
	subject: name,
	verb: PARTICIPLES[action]
});

/** Returns the running operation that conflicts with an action on `name`. */
export function conflictingOperation(
	operations: readonly Operation[],
	name: string
): Operation | undefined {
	return operations.find(
		(operation) =>
			operation.state === 'running' && (operation.node === null || operation.node === name)
	);
}

/**
 * Returns why an action is unavailable in the present state of a node; null if it is available. The effect
 * on the quorum is not considered: only the server computes it.
 */
export function unavailableReason(
	action: NodeAction,
	node: Node,
	operations: readonly Operation[]
): string | null {
	if (node.state === 'decommissioning' && action !== 'kill')
		return `${node.id} is being decommissioned`;
	if (node.state === 'removed' && action !== 'decommission') {
		return `${node.id} was removed from the cluster permanently`;
	}
	const reason = stateReason(action, node);
	if (reason) return reason;
	if (ALWAYS_ALLOWED.includes(action)) return null;
	const other = conflictingOperation(operations, node.id);
	return other ? `Operation ${other.id} (${other.kind.replace('_', ' ')}) is running` : null;
}

function stateReason(action: NodeAction, node: Node): string | null {
	const runs = node.pid !== null;
	if (!node.managed && action === 'start') return null;
	switch (action) {
		case 'start':
			return runs && node.desired_running ? 'Already running' : null;
		case 'stop':
			return !runs && !node.desired_running ? 'Already stopped' : null;
		case 'restart':
			return node.state === 'stopped' ? 'The node is stopped. Use Start instead' : null;
		case 'kill':
			return runs ? null : 'Not running';
		case 'promote':
			return node.membership === 'voter' ? 'Already a voter' : null;
		case 'transfer':
			if (node.role === 'leader') return 'Already the leader';
			if (node.membership === 'standby') return 'A standby cannot be the leader';
			return node.membership === 'learner' ? 'A learner cannot be the leader' : null;
		case 'replace':
		case 'decommission':
			return null;
	}
}

/**
 * Whether an action needs a confirmation. A start and a harmless restart do not; for all others a dialog
 * shows the effect first.
 */
export function needsDialog(action: NodeAction, dry: DryRun): boolean {
	if (!dry.allowed) return true;
	if (action === 'start') return false;
	if (action !== 'restart') return true;
	const { effect } = dry;
	return effect === null || effect.moves_leadership || dry.warnings.length > 0;
}

/** Returns how many more voters may fail before the quorum is lost; null if it is lost. */
export function margin(online: number, needed: number): number | null {
	return online < needed ? null : online - needed;
}

/** Returns why a name is invalid for a new node; null if it is valid. */
export function nameError(name: string, taken: readonly string[]): string | null {
	if (!/^[a-z0-9][a-z0-9-]{0,31}$/.test(name)) {
		return 'Use 1 to 32 lowercase letters, digits and hyphens, starting with a letter or digit';
	}
	return taken.includes(name) ? `${name} already exists` : null;
}

/** Suggests a name for a new node, such as `node4`. */
export function nextName(taken: readonly string[]): string {
	let number = taken.length + 1;
	while (taken.includes(`node${number}`)) number += 1;
	return `node${number}`;
}

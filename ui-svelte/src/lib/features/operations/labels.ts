// Titles of operations, labels of their states, and their progress.
import type { Operation, Progress } from '$lib/api/types';
import { sentence } from '$lib/format/sentence';

const TITLES: Record<string, (node: string) => string> = {
	start: (node) => `Start ${node}`,
	stop: (node) => `Stop ${node}`,
	restart: (node) => `Restart ${node}`,
	kill: (node) => `Kill ${node}`,
	add: (node) => `Add ${node}`,
	promote: (node) => `Promote ${node} to voter`,
	transfer: (node) => `Transfer leadership to ${node}`,
	replace: (node) => `Replace ${node}`,
	decommission: (node) => `Decommission ${node}`,
	rolling_restart: () => 'Rolling restart of all nodes'
};

/** Identifies an operation. Its number alone does not: numbers restart at 1 with the launcher. */
export const operationKey = ({ id, started }: Operation) => `${id}/${started}`;

/** Returns a title such as `Restart node2`. An unknown kind is its own name with spaces. */
export function operationTitle({ kind, node }: Pick<Operation, 'kind' | 'node'>): string {
	const title = TITLES[kind];
	if (title) return title(node ?? 'the cluster');
	const text = sentence(kind.replaceAll('_', ' '));
	return node ? `${text} ${node}` : text;
}

export const progressLabel: Record<Progress, string> = {
	pending: 'Pending',
	running: 'Running',
	done: 'Done',
	failed: 'Failed',
	cancelled: 'Cancelled'
};

/** Returns the duration of an operation so far, in milliseconds. */
export function operationMs(operation: Pick<Operation, 'started' | 'ended'>, now: number): number {
	return Math.max(0, (operation.ended ?? now) - operation.started);
}

/**
 * Returns the duration of a step. The launcher reports an operation only when it changes, so the duration of
 * the running step is computed from the end of the previous ones.
 */
export function stepMs(operation: Operation, index: number, now: number): number {
	const step = operation.steps[index];
	if (!step) return 0;
	if (step.state !== 'running') return step.ms;
	const before = operation.steps.slice(0, index).reduce((sum, { ms }) => sum + ms, 0);
	return Math.max(step.ms, now - operation.started - before);
}

/** Returns the running step, or the one at which the operation stopped. */
export function currentStep(operation: Operation): { number: number; name: string } | null {
	const index = operation.steps.findIndex(({ state }) => state !== 'done' && state !== 'pending');
	const step = operation.steps[index];
	return step ? { number: index + 1, name: step.name } : null;
}

export function stepsDone(operation: Pick<Operation, 'steps'>): number {
	return operation.steps.filter(({ state }) => state === 'done').length;
}

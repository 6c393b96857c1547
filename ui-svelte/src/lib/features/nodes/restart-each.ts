// Restarts selected nodes one after the other, each only when the previous one is ready again. The
// launcher has an operation for all nodes but none for a selection, so this page starts each restart.

import { messageOf } from '$lib/api/client';
import type { Operation } from '$lib/api/types';

export type NodeRestart = {
	name: string;
	state: 'waiting' | 'running' | 'done' | 'failed' | 'skipped';
	operation: number | null;
	error: string | null;
};

export interface RestartHandlers {
	/** Starts the restart of a node. The promise rejects if the launcher does. */
	start: (name: string) => Promise<Operation>;
	/** Resolves with the operation once it has ended. */
	ended: (id: number) => Promise<Operation>;
	/** Called with each change. */
	changed: (restarts: readonly NodeRestart[]) => void;
	/** Whether to continue with the next node. */
	shouldContinue: () => boolean;
}

/** Sorts the leader last, since each transfer of leadership delays writes. */
export function leaderLast(names: readonly string[], leader: string | null): string[] {
	return [...names.filter((name) => name !== leader), ...names.filter((name) => name === leader)];
}

/** Restarts nodes in the order given, and stops at the first that fails. */
export async function restartEach(
	names: readonly string[],
	handlers: RestartHandlers
): Promise<void> {
	const restarts: NodeRestart[] = names.map((name) => ({
		name,
		state: 'waiting',
		operation: null,
		error: null
	}));
	const set = (at: number, change: Partial<NodeRestart>) => {
		const restart = restarts[at];
		if (restart) restarts[at] = { ...restart, ...change };
		handlers.changed([...restarts]);
	};
	let going = true;
	for (const [at, name] of names.entries()) {
		if (!going || !handlers.shouldContinue()) {
			set(at, { state: 'skipped' });
			continue;
		}
		try {
			const started = await handlers.start(name);
			set(at, { state: 'running', operation: started.id });
			const { state, error } = await handlers.ended(started.id);
			going = state === 'done';
			set(at, { state: going ? 'done' : 'failed', error: going ? null : (error ?? state) });
		} catch (reason) {
			going = false;
			set(at, {
				state: 'failed',
				error: messageOf(reason)
			});
		}
	}
}

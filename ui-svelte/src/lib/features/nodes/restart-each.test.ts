import { expect, it } from 'vitest';
import type { Operation } from '$lib/api/types';
import { leaderLast, restartEach, type NodeRestart } from './restart-each';

function operation(id: number, state: Operation['state'], error: string | null = null): Operation {
	return {
		id,
		kind: 'restart',
		node: null,
		actor: 'api',
		state,
		steps: [],
		started: 1,
		ended: null,
		error,
		can_cancel: false
	};
}

async function run(
	names: string[],
	ends: Record<string, 'done' | 'failed' | 'rejected'>,
	stopAfter = 9
) {
	const started: string[] = [];
	let restarts: readonly NodeRestart[] = [];
	let running = 0;
	await restartEach(names, {
		start: async (name) => {
			expect(++running, 'one at a time').toBe(1);
			started.push(name);
			if (ends[name] === 'rejected') throw new Error('1 of 3 voters, 2 are needed');
			return operation(started.length, 'running');
		},
		ended: async (id) => {
			running -= 1;
			const end = ends[started[id - 1] ?? ''];
			return end === 'failed' ? operation(id, 'failed', 'not ready') : operation(id, 'done');
		},
		changed: (now) => (restarts = now),
		shouldContinue: () => started.length < stopAfter
	});
	return { started, states: restarts.map((restart) => restart.state), restarts };
}

it('restarts one after the other', async () => {
	const { started, states } = await run(['a', 'b', 'c'], {});
	expect(started).toEqual(['a', 'b', 'c']);
	expect(states).toEqual(['done', 'done', 'done']);
});

it('skips the rest once a restart has failed or was rejected', async () => {
	const failed = await run(['a', 'b', 'c'], { b: 'failed' });
	expect(failed.states).toEqual(['done', 'failed', 'skipped']);
	expect(failed.restarts[1]?.error).toBe('not ready');
	const rejected = await run(['a', 'b', 'c'], { a: 'rejected' });
	expect(rejected.states).toEqual(['failed', 'skipped', 'skipped']);
	expect(rejected.restarts[0]?.error).toBe('1 of 3 voters, 2 are needed');
});

it('stops between two restarts on request', async () => {
	expect((await run(['a', 'b', 'c'], {}, 1)).states).toEqual(['done', 'skipped', 'skipped']);
});

it('restarts the leader last', () => {
	expect(leaderLast(['node1', 'node2', 'node3'], 'node1')).toEqual(['node2', 'node3', 'node1']);
	expect(leaderLast(['node2', 'node3'], 'node1')).toEqual(['node2', 'node3']);
});

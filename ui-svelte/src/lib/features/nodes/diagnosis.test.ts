import { describe, expect, it } from 'vitest';
import { aCluster, aNode } from '$lib/testing/shapes';
import { diagnose, disagreement, isAlone } from './diagnosis';

const exit = {
	code: 1,
	text: 'could not start (code 1)',
	at: 1_000,
	lines: ['port 9000 is taken']
};

it('is null for a healthy node', () => {
	expect(diagnose(aNode(), 5_000)).toBeNull();
	expect(diagnose(aNode({ exit }), 5_000), 'an earlier exit').toBeNull();
	expect(diagnose(aNode({ state: 'stopped', pid: null }), 5_000)).toBeNull();
	expect(diagnose(aNode({ state: 'unreachable', membership: 'standby' }), 5_000)).toBeNull();
});

it('distinguishes a process that hangs from one that has exited', () => {
	const hanging = aNode({ state: 'unhealthy', role: null, pid: 4711 });
	expect(diagnose(hanging, 5_000)).toMatchObject({
		tone: 'crit',
		text: 'Process is running but not responding (PID 4711)',
		lines: []
	});
	const crashed = aNode({
		state: 'crashed',
		pid: null,
		role: null,
		exit,
		failures: 3,
		next_start: 7_000,
		error: 'could not start (code 1): port 9000 is taken'
	});
	expect(diagnose(crashed, 5_000)).toEqual({
		tone: 'crit',
		text: 'Process exited (code 1): port 9000 is taken',
		next: 'Restarting in 2 s (3 consecutive failures)',
		lines: ['port 9000 is taken'],
		remedy: null
	});
});

it('offers to replace a damaged node, and to start or restart another one', () => {
	const down = aNode({ state: 'crashed', pid: null, role: null, failures: 5, exit });
	expect(diagnose(down, 5_000)?.remedy).toBe('start');
	const damaged = { ...exit, code: 3 };
	expect(diagnose({ ...down, exit: damaged }, 5_000)?.remedy).toBe('replace');
	expect(diagnose({ ...down, exit: damaged, state: 'starting' }, 5_000)?.remedy).toBe('replace');
	expect(diagnose(aNode({ state: 'unhealthy', role: null }), 5_000)?.remedy).toBe('restart');
});

it('names the signal of a kill, and says when the node is not restarted', () => {
	const killed = { code: null, text: 'was killed (signal 9)', at: 1_000, lines: [] };
	const node = aNode({
		state: 'crashed',
		pid: null,
		role: null,
		exit: killed,
		failures: 1,
		error: killed.text
	});
	expect(diagnose(node, 5_000)).toMatchObject({
		text: 'Process was killed (signal 9)',
		next: 'The node will not be restarted automatically'
	});
});

it('recognizes a node that responds but is not ready', () => {
	const node = aNode({ state: 'unhealthy', ready: false, role: 'follower' });
	expect(diagnose(node, 5_000)).toMatchObject({
		tone: 'warn',
		text: 'Responding, but not ready'
	});
});

const nameOf = (id: number | null) => (id !== null && id <= 3 ? `node${id}` : null);

describe('a node’s view of the leader', () => {
	const view = (but: Parameters<typeof aNode>[0], cluster = aCluster()) =>
		disagreement(aNode(but), cluster, nameOf);

	it('is null where it matches the cluster', () => {
		expect(view({})).toBeNull();
		expect(view({ id: 'node2', role: 'leader' })).toBeNull();
	});

	it('is described where it differs', () => {
		const old = { id: 'node3', leader_seen: 1, term: 3 };
		expect(view(old)).toBe('node3 sees node1 as the leader in term 3');
		expect(view({ ...old, leader_seen: 9 })).toBe('node3 sees #9 as the leader in term 3');
		expect(view({ ...old, leader_seen: null })).toBe('node3 sees no leader in term 3');
		expect(view({ id: 'node1', role: 'leader', term: 3 })).toBe(
			'node1 considers itself the leader in term 3'
		);
	});

	it('is null for a node that does not respond, and without a leader of the cluster', () => {
		expect(view({ role: null, term: null, leader_seen: null })).toBeNull();
		expect(view({ leader_seen: 1 }, aCluster({ leader: null }))).toBeNull();
		expect(disagreement(aNode(), null, nameOf)).toBeNull();
	});
});

it('recognizes a leader without a quorum', () => {
	const leads = aNode({ role: 'leader' });
	expect(isAlone(leads, aCluster({ leader: null }))).toBe(true);
	expect(isAlone(leads, aCluster({ leader: 'node2' }))).toBe(false);
	expect(isAlone(aNode(), aCluster({ leader: null }))).toBe(false);
	expect(isAlone(leads, null)).toBe(false);
});

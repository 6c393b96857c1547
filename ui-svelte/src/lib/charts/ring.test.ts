import type { Cluster, Node } from '$lib/api/types';
import { describe, expect, it } from 'vitest';
import { CENTER, INNER, OUTER, ringLayout, ringText } from './ring';

const node = (id: string, over: Partial<Node> = {}) =>
	({ id, state: 'running', role: 'follower', ...over }) as Node;

const cluster = (voters: string[], leader: string | null, learners: string[] = []) =>
	({ voters, learners, leader }) as Cluster;

const away = ({ x, y }: { x: number; y: number }) => Math.hypot(x - CENTER, y - CENTER);

describe('ringLayout', () => {
	it('puts the leader in the center, voters around it and learners on the outer ring', () => {
		const names = ['n1', 'n2', 'n3', 'n4', 'n5'];
		const got = ringLayout(
			cluster(names, 'n2', ['n6']),
			[...names, 'n6'].map((name) => node(name))
		);
		expect(got.leader).toMatchObject({ name: 'n2', look: 'leader', x: CENTER, y: CENTER });
		expect(got.voters.map((voter) => voter.name)).toEqual(['n1', 'n3', 'n4', 'n5']);
		for (const voter of got.voters) expect(away(voter)).toBeCloseTo(INNER);
		expect(got.learners.map(away)).toEqual([OUTER]);
		expect(got.learners[0]?.y).toBeCloseTo(CENTER + OUTER);
	});

	it('without a leader shows every voter on the ring', () => {
		const got = ringLayout(cluster(['n1', 'n2', 'n3'], null), [
			node('n1', { role: 'candidate' }),
			node('n2', { state: 'crashed', role: null }),
			node('n3', { state: 'stopped', role: null })
		]);
		expect(got.leader).toBeNull();
		expect(got.voters.map((voter) => voter.look)).toEqual(['candidate', 'down', 'stopped']);
		expect(ringText(got)).toBe(
			'No leader. n1, voter, candidate. n2, voter, not responding. n3, voter, stopped.'
		);
	});

	it('does not put a leader without a quorum in the center', () => {
		const got = ringLayout(cluster(['n1', 'n2', 'n3'], null), [
			node('n3', { role: 'leader', state: 'unhealthy' })
		]);
		expect(got.leader).toBeNull();
		expect(got.voters[2]).toMatchObject({ name: 'n3', look: 'alone' });
	});

	it('shows members that this launcher does not run', () => {
		const got = ringLayout(cluster(['n1', '#7'], 'n1'), [node('n1')]);
		expect(got.voters[0]).toMatchObject({ name: '#7', look: 'unknown' });
	});

	it('keeps circles from overlapping, however many there are', () => {
		for (const count of [1, 2, 3, 5, 9, 20]) {
			const names = Array.from({ length: count }, (_, i) => `node${String(i)}`);
			const { voters } = ringLayout(
				cluster([...names, 'leads'], 'leads'),
				names.map((name) => node(name))
			);
			for (const [i, a] of voters.entries()) {
				for (const b of voters.slice(i + 1)) {
					expect(Math.hypot(a.x - b.x, a.y - b.y)).toBeGreaterThan(a.r + b.r);
				}
			}
		}
	});
});

it('tells the pods of a deployment apart, and leaves out those that are gone', () => {
	const [old, fresh] = ['orders-7d9f8b6c5-x2k4q', 'orders-5c4b7f9d8-m7z4q'];
	const gone = node(old, { membership: 'standby', state: 'unreachable', role: null });
	const got = ringLayout(cluster(['node12', 'orders-12'], null, [old, fresh]), [gone]);
	const labels = [...got.voters, ...got.learners].map(({ label }) => label);
	expect(labels).toEqual(['node12', 'ord…12', '…m7z4q']);
});

import { describe, expect, it } from 'vitest';
import type { Members, Status } from '$lib/api/types';
import { compare, memberViews } from './member-views';
import { aCluster, aNode } from '$lib/testing/shapes';

const nameOf = (id: number | null) => (id !== null && id <= 3 ? `node${id}` : null);

describe('the comparison', () => {
	const status = {
		cluster_id: 'c0ffee',
		leader: { id: 2, name: 'node2', address: '127.0.0.1:9010' },
		term: 4,
		voters: [3, 1, 2],
		learners: [],
		joint: false
	} as unknown as Status;

	it('marks no difference where they agree, whatever the order of the members', () => {
		expect(compare(status, aCluster(), nameOf).every((line) => line.same)).toBe(true);
	});

	it('marks differences, but not unknown values', () => {
		const other = compare({ ...status, term: 3, leader: null }, aCluster(), nameOf);
		expect(other.find((line) => line.label === 'Term')).toEqual({
			label: 'Term',
			own: '3',
			cluster: '4',
			same: false
		});
		expect(other.find((line) => line.label === 'Leader')).toEqual({
			label: 'Leader',
			own: 'unknown',
			cluster: 'node2',
			same: null
		});
	});
});

describe('the members', () => {
	const member = {
		id: 3,
		name: 'node3',
		membership: 'voter',
		leader: false,
		address: '127.0.0.1:9020',
		peer_address: '127.0.0.1:9021',
		alive: true,
		version: '0.1.0',
		applied_index: 40
	};
	const members: Members = {
		members: [member, { ...member, id: 9, name: '#9' }],
		seen: []
	};
	const peers = [{ id: 3, matched: 39, lag: 1, alive: true, last_contact_ms: 20 }];
	const status = { node_id: 2, last_log_index: 40, peers } as unknown as Status;
	const view = (but: Parameters<typeof aNode>[0]) =>
		memberViews(status, members, [aNode({ id: 'node3', ...but })])[0];

	it('have the progress that the leader reports, and no difference where there is none', () => {
		expect(view({})).toMatchObject({
			known: true,
			matched: 39,
			lag: 1,
			lastHeardMs: 20,
			others: { membership: null, responds: null }
		});
	});

	it('are marked where the cluster or the launcher has a different view', () => {
		expect(view({ membership: 'learner' })?.others.membership).toBe('learner');
		expect(view({ role: null })?.others.responds).toBe(false);
	});

	it('may be unknown to the launcher', () => {
		const unknown = memberViews(status, members, [])[1];
		expect(unknown).toMatchObject({ known: false, lag: null, lastHeardMs: null });
		expect(unknown?.others).toEqual({ membership: null, responds: null });
	});
});

import type { Cluster, Event, Node } from '$lib/api/types';
import { describe, expect, it } from 'vitest';
import {
	clusterMarks,
	greatestLag,
	lastLeader,
	mean,
	membersText,
	merged,
	purgeMarks,
	splitSentence
} from './figures';

const event = (id: number, kind: string, over: Partial<Event> = {}): Event => ({
	id,
	t: id * 1_000,
	kind,
	severity: 'info',
	node: null,
	term: null,
	text: '',
	actor: 'launcher',
	...over
});

const cluster = { leader: 'node2', term: 4, voters: ['node1', 'node2'], learners: ['node3'] };

describe('splitSentence', () => {
	it('separates the state from its explanation', () => {
		expect(splitSentence('Healthy. 3 of 3 voters online; all is well.')).toEqual({
			head: 'Healthy',
			rest: '3 of 3 voters online; all is well.'
		});
		expect(splitSentence('Electing a leader.')).toEqual({ head: 'Electing a leader', rest: '' });
	});
});

describe('columns', () => {
	it('are averaged without unknown values', () => {
		expect(mean(Float64Array.of(1, NaN, 3))).toBe(2);
		expect(mean(Float64Array.of(NaN))).toBeNull();
	});
});

describe('events', () => {
	const events = [
		event(4, 'quorum_lost'),
		event(3, 'leader_elected', { node: 'node2', term: 4 }),
		event(2, 'purged', { node: 'node1' }),
		event(1, 'leader_elected', { node: 'node1', term: 3 })
	];

	it('mark the charts', () => {
		expect(clusterMarks(events).map(({ text }) => text)).toEqual([
			'quorum lost',
			'term 4 · node2 elected',
			'term 3 · node1 elected'
		]);
		expect(purgeMarks(events, 'node1')).toEqual([{ t: 2_000, text: 'purged', tone: 'muted' }]);
		expect(purgeMarks(events, null)).toEqual([]);
	});

	it('show the last leader', () => {
		expect(lastLeader(events)).toBe('node2');
		expect(lastLeader([])).toBeNull();
	});

	it('of two lists are merged without duplicates, newest first', () => {
		expect(merged(events.slice(0, 3), events.slice(2)).map(({ id }) => id)).toEqual([4, 3, 2, 1]);
	});
});

it('computes the maximum lag of the followers that vote', () => {
	const nodes = [
		{ id: 'node1', lag: 7 },
		{ id: 'node2', lag: 0 },
		{ id: 'node3', lag: 9_000 }
	] as Node[];
	expect(greatestLag(cluster as Cluster, nodes)).toBe(7);
	const three = { ...cluster, voters: ['node1', 'node2', 'node4'] } as Cluster;
	expect(greatestLag(three, [...nodes, { id: 'node4', lag: null } as Node])).toBeNull();
	expect(greatestLag(cluster as Cluster, [{ id: 'node1', lag: null }] as Node[])).toBeNull();
	expect(greatestLag({ ...cluster, leader: null } as Cluster, nodes)).toBeNull();
});

it('describes the members', () => {
	const nodes = ['node1', 'node2', 'node3', 'node4'].map((id) => ({ id, state: 'running' }));
	expect(membersText(cluster as Cluster, nodes as Node[])).toBe(
		'2 voters, 1 learner, 1 waiting to join'
	);
	expect(membersText({ ...cluster, learners: [] } as unknown as Cluster, [])).toBe('2 voters');
});

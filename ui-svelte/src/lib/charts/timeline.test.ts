import type { Event, Incident } from '$lib/api/types';
import { describe, expect, it } from 'vitest';
import { gapText, leadership, leadingSince, onlyWithLeader, outageMarks } from './timeline';

type Row = [t: number, kind: string, node?: string | null, term?: number];

const events = (rows: Row[]): Event[] =>
	rows.map(([t, kind, node = null, term = null as unknown as number], i) => ({
		id: i + 1,
		t,
		kind,
		node,
		term: term ?? null,
		severity: 'info',
		text: '',
		actor: node ?? 'launcher'
	}));

const lines = (rows: Row[], from: number, to: number, leader: string | null) => {
	const { periods, gaps, ...rest } = leadership(events(rows), { from, to, leader });
	return {
		periods: periods.map((r) => `${r.node} ${String(r.term)}: ${String(r.from)}-${String(r.to)}`),
		gaps: gaps.map((g) => `${String(g.from)}-${String(g.to)} ${gapText(g)}`),
		...rest
	};
};

const START: Row[] = [
	[100, 'election_started', 'node1', 1],
	[400, 'leader_elected', 'node1', 1]
];

it('values that only a leader knows are unknown without one', () => {
	const { gaps } = leadership(events([...START, [2_000, 'quorum_lost']]), {
		from: 0,
		to: 9_000,
		leader: null
	});
	const t = Float64Array.of(1_000, 2_000, 3_000);
	expect([...onlyWithLeader(t, Float64Array.of(1, 2, 50_000), gaps)]).toEqual([1, 2, NaN]);
	expect([...onlyWithLeader(t, Float64Array.of(1, 2, 3), [])]).toEqual([1, 2, 3]);
});

describe('leadership', () => {
	it('is one period while the leader stays', () => {
		expect(lines(START, 1_000, 9_000, 'node1')).toEqual({
			periods: ['node1 1: 1000-9000'],
			gaps: [],
			changes: 0,
			leaderlessMs: 0,
			knownFrom: 1_000
		});
	});

	it('measures the time without a leader from the failure of the old one', () => {
		const killed: Row[] = [
			...START,
			[5_000, 'crashed', 'node1'],
			[5_600, 'node_unreachable', 'node1'],
			[6_200, 'election_started', 'node2', 2],
			[6_450, 'leader_elected', 'node2', 2]
		];
		expect(lines(killed, 1_000, 9_000, 'node2')).toEqual({
			periods: ['node1 1: 1000-5000', 'node2 2: 6450-9000'],
			gaps: ['5000-6450 term 2, 1 election'],
			changes: 1,
			leaderlessMs: 1_450,
			knownFrom: 1_000
		});
	});

	it('does not depend on the order of the events', () => {
		const rows = events([
			...START,
			[5_000, 'crashed', 'node1'],
			[6_450, 'leader_elected', 'node2', 2],
			[7_000, 'leader_elected', 'node1', 1]
		]);
		const span = { from: 0, to: 9_000, leader: 'node2' };
		expect(leadership([...rows].reverse(), span)).toEqual(leadership(rows, span));
		expect(leadership(rows, span).periods.map((period) => period.node)).toEqual(['node1', 'node2']);
	});

	it('has no gap when leadership is transferred', () => {
		const handed: Row[] = [
			...START,
			[5_000, 'leadership_handed_over', 'node1'],
			[5_100, 'leader_elected', 'node3', 2],
			[5_150, 'leadership_lost', 'node1', 1]
		];
		const got = lines(handed, 0, 9_000, 'node3');
		expect(got.periods).toEqual(['node1 1: 400-5100', 'node3 2: 5100-9000']);
		expect(got.gaps).toEqual(['100-400 term 1, 1 election']);
		expect(got.changes).toBe(1);
	});

	it('suspects a leader that does not respond, until it responds again', () => {
		const quiet: Row[] = [
			...START,
			[5_000, 'unhealthy', 'node1'],
			[6_000, 'answers_again', 'node1']
		];
		expect(lines(quiet, 1_000, 9_000, 'node1').periods).toEqual(['node1 1: 1000-9000']);
		const gone: Row[] = [
			...START,
			[5_000, 'unhealthy', 'node1'],
			[6_000, 'election_started', 'node2', 2],
			[6_300, 'leader_elected', 'node2', 2]
		];
		expect(lines(gone, 1_000, 9_000, 'node2').gaps).toEqual(['5000-6300 term 2, 1 election']);
	});

	it('counts the elections and terms while no leader is elected', () => {
		const lost: Row[] = [
			...START,
			[5_000, 'crashed', 'node1'],
			[5_010, 'quorum_lost'],
			[6_000, 'election_started', 'node2', 15],
			[7_000, 'election_started', 'node2', 16],
			[8_000, 'election_started', 'node3', 26]
		];
		const got = lines(lost, 1_000, 9_000, null);
		expect(got.gaps).toEqual(['5000-null terms 15 to 26, 3 elections']);
		expect(got.leaderlessMs).toBe(4_000);
		expect(
			leadership(events(lost), { from: 0, to: 9_000, leader: null }).gaps.at(-1)?.quorumLost
		).toBe(true);
	});

	it('continues with the same leader when the quorum is back without an election', () => {
		const back: Row[] = [...START, [5_000, 'quorum_lost'], [7_000, 'quorum_back']];
		expect(lines(back, 1_000, 9_000, 'node1').periods).toEqual([
			'node1 1: 1000-5000',
			'node1 1: 7000-9000'
		]);
		expect(lines(back, 1_000, 9_000, 'node1').changes).toBe(0);
		const now = { from: 0, to: 9_000, leader: 'node1' };
		expect(leadingSince(leadership(events(back), now))).toBe(7_000);
		expect(leadingSince(leadership([], now))).toBeNull();
		const died: Row[] = [
			...START,
			[5_000, 'quorum_lost'],
			[6_000, 'crashed', 'node1'],
			[7_000, 'quorum_back']
		];
		expect(lines(died, 1_000, 9_000, null).periods).toEqual(['node1 1: 1000-5000']);
	});

	it('ends when the cluster reports that there is no leader, if no event does', () => {
		const span = { from: 1_000, to: 9_000, leader: null, since: 6_000 };
		const { periods, leaderlessMs } = leadership(events(START), span);
		expect(periods.map((period) => period.to)).toEqual([6_000]);
		expect(leaderlessMs).toBe(3_000);
	});

	it('reports the whole length of an outage that began before the span', () => {
		const lost: Row[] = [...START, [5_000, 'quorum_lost'], [33_000, 'quorum_back']];
		const got = lines(lost, 30_000, 40_000, 'node1');
		expect(got.gaps).toEqual(['5000-33000 no election started']);
		expect(got.leaderlessMs).toBe(28_000);
	});

	it('counts an outage in which no node ran, and counts no outage twice', () => {
		const outage = { kind: 'no_quorum', refuted: false, started: 5_000, ended: 51_000 } as Incident;
		const leaderlessMs = (rows: Row[]) => {
			const marks = [...events([...START, ...rows]), ...outageMarks([outage])];
			return leadership(marks, { from: 1_000, to: 60_000, leader: 'node1' }).leaderlessMs;
		};
		expect(leaderlessMs([[50_000, 'leader_elected', 'node1', 2]])).toBe(45_000);
		expect(
			leaderlessMs([
				[6_000, 'quorum_lost'],
				[50_000, 'quorum_back']
			])
		).toBe(45_000);
	});

	it('reports since when the leader is known', () => {
		const got = lines([[5_000, 'leader_elected', 'node2', 9]], 1_000, 9_000, 'node2');
		expect(got.knownFrom).toBe(5_000);
		expect(got.periods).toEqual(['node2 9: 5000-9000']);
		expect(lines([], 1_000, 9_000, 'node2').knownFrom).toBe(9_000);
	});
});

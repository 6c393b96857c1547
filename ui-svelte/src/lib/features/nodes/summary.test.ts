// @vitest-environment jsdom
import { describe, expect, it } from 'vitest';
import type { Fact } from './Facts.svelte';
import { configurationFacts, processFacts, raftFacts, storageFacts } from './summary';
import { aCluster, aNode } from '$lib/testing/shapes';

const nameOf = (id: number | null) => (id !== null && id <= 3 ? `node${id}` : null);
const values = (facts: Fact[]) =>
	Object.fromEntries(facts.map(({ label, value }) => [label, value]));

describe('the summary of a node', () => {
	it('names the vote and the leader by their names or ids', () => {
		const raft = values(raftFacts(aNode({ vote: 9 }), nameOf));
		expect(raft).toMatchObject({ 'Voted for': '#9', 'Known leader': 'node2', Lag: '0', Term: '4' });
		expect(raft).not.toHaveProperty('Last quorum contact');
	});

	it('leaves values unknown if the node does not respond', () => {
		const offline = aNode({ role: null, term: null, last_log: null, vote: null, lag: 5 });
		const raft = values(raftFacts(offline, nameOf));
		expect(raft).toMatchObject({ Term: null, 'Last log index': null, 'Voted for': null, Lag: '5' });
		expect(values(storageFacts(aNode({ disk_free: null }), null))).toMatchObject({
			Log: null,
			'Free disk space': null
		});
	});

	it('has dashes, not zeros, if no process runs', () => {
		const down = aNode({ pid: null, started: null, cpu: null, rss: null, probe_rtt_ms: null });
		expect(values(processFacts(down, 5_000))).toMatchObject({
			PID: '–',
			Uptime: '–',
			CPU: '–',
			Memory: '–',
			'Probe latency': '–'
		});
	});

	it('shows when a failing process is restarted', () => {
		const node = aNode({ pid: null, failures: 3, next_start: 9_000 });
		expect(values(processFacts(node, 5_000))).toMatchObject({
			'Consecutive failures': '3',
			'Next restart': 'in 4 s'
		});
	});

	it('has a label for the membership', () => {
		const member = values(configurationFacts(aNode({ membership: 'none' }), aCluster()));
		expect(member).toMatchObject({ Membership: 'not a member', 'Cluster ID': 'c0ffee' });
	});
});

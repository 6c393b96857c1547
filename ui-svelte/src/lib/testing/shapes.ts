// Sample API objects for tests.

import type { Cluster, Event, Node, Operation, Snapshot } from '../api/types';

/** Returns a healthy voter for tests, with some fields overridden. */
export function aNode(but: Partial<Node> = {}): Node {
	return {
		id: 'node1',
		managed: true,
		node_id: 1,
		address: '127.0.0.1:9000',
		peer_address: '127.0.0.1:9001',
		state: 'running',
		since: 1_000,
		desired_running: true,
		error: null,
		exit: null,
		failures: 0,
		next_start: null,
		pid: 100,
		started: 1_000,
		membership: 'voter',
		role: 'follower',
		ready: true,
		term: 4,
		vote: 2,
		leader_seen: 2,
		last_log: 40,
		committed: 40,
		applied: 40,
		matched: 40,
		lag: 0,
		snapshot: 12,
		purged: 0,
		quorum_ack_age_ms: null,
		probe_rtt_ms: 0.4,
		sync_p99_ms: 1.2,
		cpu: 0.02,
		rss: 40_000_000,
		disk: 1_000_000,
		disk_free: 1_000_000_000,
		disk_low: false,
		version: '0.1.0',
		service_version: null,
		...but
	};
}

/** Returns a healthy cluster of three with the leader node2 for tests, with some fields overridden. */
export function aCluster(but: Partial<Cluster> = {}): Cluster {
	return {
		id: 'c0ffee',
		name: '',
		health: 'healthy',
		sentence: 'Healthy. 3 of 3 voters online; the cluster can tolerate 1 more failure.',
		since: 1_000,
		term: 4,
		leader: 'node2',
		voters: ['node1', 'node2', 'node3'],
		learners: [],
		quorum: 2,
		online: 3,
		failures_tolerated: 1,
		findings: [],
		committed: 40,
		joint: false,
		archive: null,
		...but
	};
}

export const node = (id: string, more: Partial<Node> = {}) =>
	aNode({ id, node_id: Number(id.replace(/\D/g, '')), ...more });

export const cluster = (more: Partial<Cluster> = {}) =>
	aCluster({ leader: 'node1', voters: ['node1', 'node2', 'node10'], ...more });

export function event(id: number): Event {
	const rest = { severity: 'info', kind: 'started', node: null, term: null } as const;
	return { id, t: id, ...rest, text: `event ${id}`, actor: 'launcher' };
}

export function operation(id: number, more: Partial<Operation> = {}): Operation {
	return {
		id,
		kind: 'stop',
		node: 'node1',
		actor: 'api',
		state: 'running',
		steps: [],
		started: 1,
		ended: null,
		error: null,
		can_cancel: false,
		...more
	};
}

export function snapshot(more: Partial<Snapshot> = {}): Snapshot {
	return {
		epoch: 1,
		seq: 5,
		now: Date.now(),
		served_by: null,
		version: '0.1.0',
		cluster: cluster(),
		nodes: [node('node1', { role: 'leader' }), node('node10'), node('node2')],
		operations: [],
		events: [event(1), event(2)],
		incidents: [],
		ticks: [],
		...more
	};
}

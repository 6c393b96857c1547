// The values of a node's Summary tab. Pure functions; unknown values stay null.

import type { Cluster, Node } from '$lib/api/types';
import { bytes } from '$lib/format/bytes';
import { count } from '$lib/format/count';
import { age, duration } from '$lib/format/duration';
import { dateTime } from '$lib/format/time';
import type { Fact } from './Facts.svelte';
import { percent, uptime } from './table';

type NameOf = (id: number | null) => string | null;

const format = <T>(value: T | null, text: (value: T) => string): string | null =>
	value === null ? null : text(value);

/** Formats a value that exists only while a process runs; a dash if none does. */
function ofProcess<T>(node: Node, value: T | null, text: (value: T) => string): string | null {
	return node.pid === null ? '–' : format(value, text);
}

export function raftFacts(node: Node, nameOf: NameOf): Fact[] {
	const named = (id: number) => nameOf(id) ?? `#${id}`;
	const facts: Fact[] = [
		{ label: 'Term', value: format(node.term, count) },
		{ label: 'Known leader', value: format(node.leader_seen, named) },
		{ label: 'Voted for', value: format(node.vote, named) },
		{ label: 'Last log index', value: format(node.last_log, count) },
		{
			label: 'Commit index',
			value: format(node.committed, count),
			hint: 'The last index that the node knows to be committed'
		},
		{ label: 'Applied index', value: format(node.applied, count) },
		{
			label: 'Match index',
			value: format(node.matched, count),
			note: node.matched === null ? null : 'as reported by the leader'
		},
		{
			label: 'Lag',
			value: format(node.lag, count),
			hint: 'Log entries behind the leader'
		},
		{
			label: 'Checkpoint index',
			value: format(node.snapshot, count),
			hint: 'The last log index in the node’s checkpoint'
		},
		{
			label: 'Purged index',
			value: format(node.purged, count),
			hint: 'The log starts after this index'
		}
	];
	if (node.role === 'leader') {
		const contact = format(node.quorum_ack_age_ms, (ms) => `${duration(ms)} ago`);
		facts.push({ label: 'Last quorum contact', value: contact });
	}
	return facts;
}

export function storageFacts(node: Node, logBytes: number | null): Fact[] {
	return [
		{ label: 'Data directory', value: format(node.disk, bytes) },
		{ label: 'Log', value: format(logBytes, bytes), hint: 'The size of the log on disk' },
		{
			label: 'Free disk space',
			value: format(node.disk_free, bytes),
			note: node.disk_low ? 'too low to accept writes' : null,
			tone: node.disk_low ? 'crit' : undefined
		},
		{
			label: 'fsync p99',
			value: format(node.sync_p99_ms, duration),
			hint: '99th percentile of recent log fsyncs'
		}
	];
}

export function processFacts(node: Node, now: number): Fact[] {
	const facts: Fact[] = [
		{ label: 'PID', value: node.pid === null ? '–' : String(node.pid) },
		{ label: 'Started', value: ofProcess(node, node.started, dateTime) },
		{ label: 'Uptime', value: ofProcess(node, uptime(node, now), age) },
		{
			label: 'CPU',
			value: ofProcess(node, percent(node.cpu), (share) => `${share}%`),
			note: node.cpu === null ? null : 'of one core'
		},
		{ label: 'Memory', value: ofProcess(node, node.rss, bytes) },
		{
			label: 'Probe latency',
			value: ofProcess(node, node.probe_rtt_ms, duration),
			hint: 'Response time of the last health check'
		},
		{ label: 'Version', value: node.version }
	];
	if (node.service_version !== null) {
		facts.push({ label: 'Service version', value: String(node.service_version) });
	}
	if (node.managed) {
		const value = node.desired_running ? 'running' : 'stopped';
		facts.unshift({ label: 'Desired state', value, text: true });
	}
	if (node.failures > 0) {
		facts.push({ label: 'Consecutive failures', value: count(node.failures), tone: 'warn' });
	}
	if (node.next_start !== null) {
		facts.push({ label: 'Next restart', value: `in ${age(Math.max(0, node.next_start - now))}` });
	}
	return facts;
}

export function configurationFacts(node: Node, cluster: Cluster | null): Fact[] {
	const labels = { voter: 'voter', learner: 'learner', none: 'not a member' };
	const membership = node.membership as keyof typeof labels | null;
	return [
		{ label: 'API address', value: node.address, copy: true },
		{ label: 'Peer address', value: node.peer_address, copy: true },
		{ label: 'Node ID', value: format(node.node_id, String) },
		{
			label: 'Membership',
			value: format(membership, (name) => labels[name] ?? name),
			text: true,
			hint: 'As reported by the most up-to-date node'
		},
		{ label: 'Cluster ID', value: cluster?.id ?? null, copy: true }
	];
}

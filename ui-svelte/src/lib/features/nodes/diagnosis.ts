// Diagnoses an unhealthy node. A process that hangs is distinguished from one that has exited. Pure
// functions.

import type { Cluster, Node } from '$lib/api/types';
import { age } from '$lib/format/duration';
import { sentence } from '$lib/format/sentence';
import { isGone } from '$lib/live/cluster-model';

export interface Diagnosis {
	tone: 'warn' | 'crit';
	/** The problem, as a sentence without a full stop. */
	text: string;
	/** What happens next, or what to do. */
	next: string | null;
	/** The last log lines, if the process has exited. */
	lines: readonly string[];
	/** The action that helps; null: none, or the launcher is already restarting the node. */
	remedy: 'start' | 'restart' | 'replace' | null;
}

/** The exit code of a node that has halted because of corrupt data or a disk failure. */
const CORRUPT = 3;

/** Whether a node has failed, rather than was stopped. */
export const hasFailed = (node: Node) =>
	['crashed', 'unhealthy', 'unreachable'].includes(node.state) && !isGone(node);

/** Returns what is wrong with a node; null if nothing is, or if its state is intended. */
export function diagnose(node: Node, now: number): Diagnosis | null {
	switch (node.state) {
		case 'crashed':
			return {
				tone: 'crit',
				text: ended(node),
				next: restartText(node, now),
				lines: node.exit?.lines ?? [],
				remedy: node.exit?.code === CORRUPT ? 'replace' : node.next_start === null ? 'start' : null
			};
		case 'starting':
			if (node.failures === 0) return node.error ? notice('warn', node.error) : null;
			return {
				tone: 'warn',
				text: `Restarting after the process ${exitText(node)}`,
				next: node.failures > 1 ? `${node.failures} consecutive failures` : null,
				lines: node.exit?.lines ?? [],
				remedy: node.exit?.code === CORRUPT ? 'replace' : null
			};
		case 'unhealthy':
			if (node.role !== null) return notice('warn', node.error ?? 'Responding, but not ready');
			return {
				tone: 'crit',
				text: `Process is running but not responding${pidText(node)}`,
				next: node.error,
				lines: [],
				remedy: 'restart'
			};
		case 'unreachable':
			if (isGone(node)) return null;
			return {
				...notice('crit', 'The node is down or cut off from the network'),
				next: node.error && sentence(node.error),
				remedy: 'start'
			};
		case 'removed':
			return notice('warn', 'The node was removed from the cluster and will not be restarted');
		default:
			return node.error ? notice('warn', node.error) : null;
	}
}

function notice(tone: Diagnosis['tone'], text: string): Diagnosis {
	return { tone, text, next: null, lines: [], remedy: null };
}

function pidText(node: Node): string {
	return node.pid === null ? '' : ` (PID ${node.pid})`;
}

function exitText({ exit }: Node): string {
	if (!exit) return 'exited';
	return exit.code === null ? exit.text : `exited (code ${exit.code})`;
}

function ended(node: Node): string {
	const { exit, error } = node;
	const text = `Process ${exitText(node)}`;
	if (!error || error === exit?.text) return text;
	// The launcher's text is the exit and the last log line; only the line is added here.
	const rest = exit ? error.replace(`${exit.text}: `, '') : error;
	return `${text}: ${rest}`;
}

function restartText(node: Node, now: number): string {
	const often = node.failures > 1 ? ` (${node.failures} consecutive failures)` : '';
	if (node.next_start === null) return `The node will not be restarted automatically${often}`;
	return `Restarting in ${age(Math.max(0, node.next_start - now))}${often}`;
}

/**
 * Describes a node's view of the leader if it differs from the cluster's. Null if they agree, or if either is
 * unknown.
 */
export function disagreement(
	node: Node,
	cluster: Cluster | null,
	nameOf: (id: number | null) => string | null
): string | null {
	if (!cluster?.leader || node.role === null || node.term === null) return null;
	if (node.role === 'leader') {
		return node.id === cluster.leader
			? null
			: `${node.id} considers itself the leader in term ${node.term}`;
	}
	if (node.leader_seen === null) return `${node.id} sees no leader in term ${node.term}`;
	const seen = nameOf(node.leader_seen) ?? `#${node.leader_seen}`;
	return seen === cluster.leader
		? null
		: `${node.id} sees ${seen} as the leader in term ${node.term}`;
}

/** Whether a node considers itself the leader although it has no quorum. */
export function isAlone(node: Node, cluster: Cluster | null): boolean {
	return node.role === 'leader' && cluster !== null && cluster.leader === null;
}

// Compares a node's view of the cluster with the cluster's own. Pure functions.

import type { Cluster, Members, Node, Status } from '$lib/api/types';

/** A property as the node and the cluster see it. */
export interface Comparison {
	label: string;
	own: string;
	cluster: string;
	/** Null: one of them is unknown, which is no difference. */
	same: boolean | null;
}

const UNKNOWN = 'unknown';

/** Compares a node's view with the cluster's, property by property. */
export function compare(
	status: Status,
	cluster: Cluster,
	nameOf: (id: number | null) => string | null
): Comparison[] {
	const named = (id: number) => nameOf(id) ?? `#${id}`;
	const list = (found: readonly string[]) => [...found].sort(byName).join(', ') || 'none';
	const line = (
		label: string,
		own: string | null | undefined,
		theirs: string | null | undefined
	): Comparison => ({
		label,
		own: own ?? UNKNOWN,
		cluster: theirs ?? UNKNOWN,
		same: own == null || theirs == null ? null : own === theirs
	});
	return [
		line('Leader', status.leader?.name, cluster.leader),
		line('Term', text(status.term), text(cluster.term)),
		line('Voters', list(status.voters.map(named)), list(cluster.voters)),
		line('Learners', list(status.learners.map(named)), list(cluster.learners)),
		line('Membership change', jointText(status.joint), jointText(cluster.joint)),
		line('Cluster ID', status.cluster_id, cluster.id)
	];
}

/** A member as a node sees it. */
export interface MemberView {
	id: number;
	name: string;
	/** Whether the page lists a node of that name. */
	known: boolean;
	itself: boolean;
	membership: string;
	leader: boolean;
	alive: boolean;
	lastHeardMs: number | null;
	applied: number | null;
	/** Known only to the leader. */
	matched: number | null;
	lag: number | null;
	/** What the cluster and the server see; null: the same, or unknown. */
	others: { membership: string | null; responds: boolean | null };
}

/** Returns the members as a node sees them, with the differences from other views. */
export function memberViews(
	status: Status,
	members: Members,
	nodes: readonly Node[]
): MemberView[] {
	return members.members.map((member) => {
		const node = nodes.find(({ id }) => id === member.name);
		const peer = status.peers.find(({ id }) => id === member.id);
		const seen = members.seen.find(({ id }) => id === member.id);
		const itself = member.id === status.node_id;
		const responds = node ? node.role !== null : null;
		const theirs = node?.membership ?? null;
		return {
			id: member.id,
			name: member.name,
			known: node !== undefined,
			itself,
			membership: member.membership,
			leader: member.leader,
			alive: member.alive,
			lastHeardMs: peer?.last_contact_ms ?? seen?.last_heard_ms ?? null,
			applied: member.applied_index,
			matched: itself ? status.last_log_index : (peer?.matched ?? null),
			lag: itself ? 0 : (peer?.lag ?? null),
			others: {
				membership: theirs === member.membership ? null : theirs,
				responds: responds === member.alive || itself ? null : responds
			}
		};
	});
}

const collator = new Intl.Collator('en', { numeric: true });
const byName = (a: string, b: string) => collator.compare(a, b);

function text(value: number | null): string | null {
	return value === null ? null : String(value);
}

function jointText(joint: boolean | null | undefined): string | null {
	if (joint == null) return null;
	return joint ? 'in progress' : 'none';
}

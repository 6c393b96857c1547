// Values that the Overview derives from the server's data. Pure functions.
import type { Mark } from '$lib/charts/marks';
import type { Cluster, Event, Node } from '$lib/api/types';
import { plural } from '$lib/format/count';
import { shorten } from '$lib/format/name';
import { isGone } from '$lib/live/cluster-model';

/** Splits the cluster's sentence into the state and its explanation. */
export function splitSentence(sentence: string): { head: string; rest: string } {
	const end = sentence.indexOf('. ');
	return end === -1
		? { head: sentence.replace(/\.$/, ''), rest: '' }
		: { head: sentence.slice(0, end), rest: sentence.slice(end + 2) };
}

/** Returns the mean of the known values; null if there are none. */
export function mean(values: Float64Array): number | null {
	const known = values.filter((value) => !Number.isNaN(value));
	return known.length === 0 ? null : known.reduce((sum, value) => sum + value, 0) / known.length;
}

/** Returns chart marks for elections and changes of the quorum. */
export function clusterMarks(events: readonly Event[]): Mark[] {
	const marks: Mark[] = [];
	for (const { kind, t, term, node } of events) {
		if (kind === 'leader_elected') {
			const label = term === null ? 'new term' : `term ${String(term)}`;
			marks.push({
				t,
				text: node === null ? label : `${label} · ${shorten(node)} elected`,
				tone: 'accent'
			});
		} else if (kind === 'quorum_lost') marks.push({ t, text: 'quorum lost', tone: 'crit' });
		else if (kind === 'quorum_back') marks.push({ t, text: 'quorum restored', tone: 'ok' });
	}
	return marks;
}

/** Returns chart marks for the purges of a node's log. */
export function purgeMarks(events: readonly Event[], node: string | null): Mark[] {
	return events
		.filter((event) => event.kind === 'purged' && event.node === node)
		.map(({ t }) => ({ t, text: 'purged', tone: 'muted' }));
}

/** Returns the leader of the latest known election. */
export function lastLeader(events: readonly Event[]): string | null {
	return events.find((event) => event.kind === 'leader_elected')?.node ?? null;
}

/** Returns the lag of the slowest voter; null if any voter's lag is unknown. */
export function greatestLag(cluster: Cluster, nodes: readonly Node[]): number | null {
	const leader = cluster.leader;
	if (leader === null) return null;
	let most: number | null = null;
	for (const { id, lag } of nodes) {
		if (id === leader || !cluster.voters.includes(id)) continue;
		if (lag === null) return null;
		most = Math.max(most ?? 0, lag);
	}
	return most;
}

/** Merges two lists of events without duplicates, newest first. */
export function merged(a: readonly Event[], b: readonly Event[]): Event[] {
	const byId = new Map([...a, ...b].map((event) => [event.id, event]));
	return [...byId.values()].sort((x, y) => y.t - x.t || y.id - x.id);
}

/** Describes the members, such as `5 voters, 1 learner`. */
export function membersText(cluster: Cluster, nodes: readonly Node[]): string {
	const members = new Set([...cluster.voters, ...cluster.learners]);
	const others = nodes.filter(({ id, state }) => state !== 'removed' && !members.has(id)).length;
	const gone = nodes.filter(isGone).length;
	const standbys = nodes.filter(({ membership }) => membership === 'standby').length - gone;
	const learners = cluster.learners.length - standbys - gone;
	return [
		plural(cluster.voters.length, 'voter'),
		...(standbys > 0 ? [plural(standbys, 'standby')] : []),
		...(learners > 0 ? [plural(learners, 'learner')] : []),
		...(gone > 0 ? [`${String(gone)} gone`] : []),
		...(others > 0 ? [`${String(others)} waiting to join`] : [])
	].join(', ');
}

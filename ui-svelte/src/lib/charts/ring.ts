// The layout of the consensus ring: where each member is drawn, and how it looks.
import type { Cluster, Node } from '$lib/api/types';
import { shorten } from '$lib/format/name';
import { isGone } from '$lib/live/cluster-model';

export type Look =
	'leader' | 'voter' | 'learner' | 'candidate' | 'alone' | 'down' | 'stopped' | 'unknown';

export interface Placed {
	name: string;
	/** The name, shortened to fit into the circle. */
	label: string;
	look: Look;
	/** `node2, voter, not responding`. */
	text: string;
	x: number;
	y: number;
	r: number;
}

export interface RingLayout {
	leader: Placed | null;
	voters: Placed[];
	learners: Placed[];
}

export const SIZE = 316;
export const CENTER = SIZE / 2;
export const INNER = 98;
export const OUTER = 138;
const LABEL_LENGTH = 6;

const LOOK_TEXT: Record<Look, string> = {
	leader: 'leader',
	voter: 'online',
	learner: 'online',
	candidate: 'candidate',
	alone: 'leader without a quorum',
	down: 'not responding',
	stopped: 'stopped',
	unknown: 'unknown'
};

function lookOf(node: Node | undefined, learner: boolean): Look {
	switch (node?.state) {
		case undefined:
			return 'unknown';
		case 'stopped':
		case 'stopping':
		case 'removed':
			return 'stopped';
		default:
			if (node?.membership === 'standby' && node.role === null) return 'stopped';
			// The process is a new member, which is about to replace this voter.
			if (!learner && ['learner', 'standby'].includes(node?.membership ?? '')) return 'down';
			// It does not respond: it hangs, or has just started.
			if (node?.role === null) return 'down';
			if (node?.role === 'leader') return 'alone';
			if (node?.role === 'candidate') return 'candidate';
			return learner ? 'learner' : 'voter';
	}
}

/** Returns the angles of the members on one ring. */
function angles(count: number, leads: boolean, start: number): number[] {
	// Two followers opposite each other would form a line with the leader, not a ring.
	if (leads && count === 2) return [(-5 / 6) * Math.PI, -Math.PI / 6];
	return Array.from({ length: count }, (_, at) => start + (at / count) * Math.PI * 2);
}

const at = (angle: number, radius: number) => ({
	x: CENTER + radius * Math.cos(angle),
	y: CENTER + radius * Math.sin(angle)
});

/** Returns the radius of the circles on a ring, such that neighbors do not touch. */
function fitting(count: number, radius: number, most: number) {
	const apart = 2 * radius * Math.sin(Math.PI / Math.max(2, count));
	return Math.max(5, Math.min(most, apart / 2 - 4));
}

export function ringLayout(cluster: Cluster, nodes: readonly Node[]): RingLayout {
	const leader = cluster.leader;
	const byName = new Map(nodes.map((node) => [node.id, node]));
	const make = (name: string, learner: boolean, place: { x: number; y: number; r: number }) => {
		const leads = name === leader;
		const look = leads ? 'leader' : lookOf(byName.get(name), learner);
		const learnerRole = byName.get(name)?.membership === 'standby' ? 'standby' : 'learner';
		const text = `${name}, ${learner ? learnerRole : 'voter'}, ${LOOK_TEXT[look]}`;
		return { name, label: shorten(name, LABEL_LENGTH), look, text, ...place };
	};
	const peers = cluster.voters.filter((name) => name !== leader);
	const gone = new Set(nodes.filter(isGone).map((node) => node.id));
	const learners = cluster.learners.filter((name) => !gone.has(name));
	const leads = leader !== null;
	const voterR = fitting(peers.length, INNER, 22);
	const learnerR = fitting(learners.length, OUTER, 17);
	// With a leader the lines are diagonal; without one the first voter is at the top.
	const voterAngles = angles(peers.length, leads, leads ? -Math.PI * 0.75 : -Math.PI / 2);
	const learnerAngles = angles(learners.length, false, Math.PI / 2);
	return {
		leader: leader !== null ? make(leader, false, { x: CENTER, y: CENTER, r: 33 }) : null,
		voters: peers.map((name, i) =>
			make(name, false, { ...at(voterAngles[i] ?? 0, INNER), r: voterR })
		),
		learners: learners.map((name, i) =>
			make(name, true, { ...at(learnerAngles[i] ?? 0, OUTER), r: learnerR })
		)
	};
}

/** Describes the ring in a text, for screen readers. */
export function ringText({ leader, voters, learners }: RingLayout): string {
	const head = leader === null ? 'No leader.' : `${leader.name} is the leader.`;
	const others = [...voters, ...learners].map((member) => `${member.text}.`);
	return [head, ...others].join(' ');
}

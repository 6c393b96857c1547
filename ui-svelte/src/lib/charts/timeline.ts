// Derives from the events who was the leader at which time. Each event is there once, but the clocks of
// the nodes may disagree about the order.
import type { Event, Incident } from '$lib/api/types';
import { plural } from '$lib/format/count';

/** A period with one leader. */
export interface LeaderPeriod {
	node: string;
	term: number | null;
	from: number;
	to: number;
	/** Whether it is still the leader. */
	current: boolean;
}

/** A period without a leader. */
export interface Gap {
	from: number;
	/** When a leader was elected; null: there is none yet. */
	to: number | null;
	/** The number of elections that were started. */
	elections: number;
	/** The first and the last term of these elections. */
	firstTerm: number | null;
	lastTerm: number | null;
	/** Whether the quorum was lost. */
	quorumLost: boolean;
}

export interface Leadership {
	periods: LeaderPeriod[];
	gaps: Gap[];
	/** How often the leader changed. */
	changes: number;
	/** The length of all gaps, in milliseconds. */
	leaderlessMs: number;
	/** The leader before this time is unknown. */
	knownFrom: number;
}

/** Returns since when the present leader leads without interruption; null if that is unknown. */
export function leadingSince({ periods }: Leadership): number | null {
	return periods.find((period) => period.current)?.from ?? null;
}

interface Span {
	from: number;
	to: number;
	/** The present leader, as the cluster reports it. */
	leader: string | null;
	/** While there is no leader: since when. */
	since?: number | null;
}

/** Events about the leader that end its period. */
const ENDS = new Set(['leadership_lost', 'crashed', 'stopped', 'removed']);
/** Events after which the leader may be gone. If another one is elected next, it was gone from then on. */
const SUSPECTS = new Set(['unhealthy', 'node_unreachable']);
const RECOVERS = new Set(['answers_again', 'node_back']);

export const LEADERSHIP_KINDS: readonly string[] = [
	'leader_elected',
	'election_started',
	'quorum_lost',
	'quorum_back',
	...ENDS,
	...SUSPECTS,
	...RECOVERS
];

/** What the timeline reads of an event. */
export type Mark = Pick<Event, 'id' | 't' | 'kind' | 'node' | 'term'>;

/** Returns the marks of past outages. One in which no node ran has left no events. */
export function outageMarks(incidents: readonly Incident[]): Mark[] {
	const mark = (kind: string, t: number) => ({ id: 0, t, kind, node: null, term: null });
	return incidents.flatMap(({ kind, refuted, started, ended }) =>
		kind !== 'no_quorum' || refuted || ended === null
			? []
			: [mark('quorum_lost', started), mark('quorum_back', ended)]
	);
}

class Replay {
	readonly periods: LeaderPeriod[] = [];
	readonly gaps: Gap[] = [];
	#current: LeaderPeriod | null = null;
	/** Since when the leader may be gone. */
	#suspectedAt: number | null = null;
	/** The leader when the quorum was lost. It continues when the quorum is back, unless it has ended. */
	#suspended: LeaderPeriod | null = null;
	#gap: Gap | null = null;
	#elected = 0;

	apply(event: Mark) {
		const about = this.#current !== null && event.node === this.#current.node;
		if (event.kind === 'leader_elected') this.#elect(event);
		else if (event.kind === 'election_started') this.#startElection(event);
		else if (event.kind === 'quorum_lost') this.#loseQuorum(event.t);
		else if (event.kind === 'quorum_back') this.#regainQuorum(event.t);
		else if (ENDS.has(event.kind)) {
			if (event.node === this.#suspended?.node) this.#suspended = null;
			if (about) this.#end(this.#suspectedAt ?? event.t);
		} else if (about && SUSPECTS.has(event.kind)) this.#suspectedAt ??= event.t;
		else if (about && RECOVERS.has(event.kind)) this.#suspectedAt = null;
	}

	finish({ to, leader, since }: Span) {
		const period = this.#current;
		if (period !== null && leader === null) this.#end(this.#suspectedAt ?? since ?? to);
		else if (period !== null) {
			period.to = to;
			period.current = period.node === leader;
		}
	}

	#elect({ node, term, t }: Mark) {
		const known = this.#current;
		// Reported late, by a node that was partitioned.
		if (node === null || (term !== null && term < this.#elected)) return;
		if (known !== null && known.node === node && known.term === term) return;
		if (known !== null) this.#end(this.#suspectedAt ?? t);
		this.#elected = term ?? this.#elected;
		this.#begin(node, term, t);
	}

	#begin(node: string, term: number | null, t: number) {
		if (this.#gap !== null) {
			// The clocks of two nodes may disagree slightly about the order.
			this.#gap.to = Math.max(t, this.#gap.from);
			if (this.#gap.to === this.#gap.from) this.gaps.pop();
		}
		this.#gap = null;
		this.#suspectedAt = null;
		this.#suspended = null;
		this.#current = { node, term, from: t, to: t, current: false };
		this.periods.push(this.#current);
	}

	#end(t: number) {
		const period = this.#current;
		if (period === null) return;
		period.to = Math.max(t, period.from);
		this.#current = null;
		this.#suspectedAt = null;
		this.#openGap(period.to);
	}

	#openGap(from: number): Gap {
		this.#gap ??= {
			from,
			to: null,
			elections: 0,
			firstTerm: null,
			lastTerm: null,
			quorumLost: false
		};
		if (this.gaps[this.gaps.length - 1] !== this.#gap) this.gaps.push(this.#gap);
		return this.#gap;
	}

	#startElection({ term, t }: Mark) {
		if (term === null || term <= this.#elected) return;
		// An election precedes every leader, so the first election opens the first gap.
		if (this.#current !== null) this.#end(this.#suspectedAt ?? t);
		this.#suspended = null;
		const gap = this.#openGap(t);
		gap.elections += 1;
		gap.firstTerm = Math.min(gap.firstTerm ?? term, term);
		gap.lastTerm = Math.max(gap.lastTerm ?? term, term);
	}

	#loseQuorum(t: number) {
		const period = this.#current ?? this.#suspended;
		const since = this.#suspectedAt ?? t;
		this.#end(since);
		this.#suspended = period;
		this.#openGap(since).quorumLost = true;
	}

	#regainQuorum(t: number) {
		if (this.#suspended !== null) this.#begin(this.#suspended.node, this.#suspended.term, t);
	}
}

/** Returns the leaders within `span`. `events` may be in any order and start before it. */
export function leadership(events: readonly Mark[], span: Span): Leadership {
	const { from, to } = span;
	const replay = new Replay();
	const ordered = [...events].sort((a, b) => a.t - b.t || a.id - b.id);
	for (const event of ordered) if (event.t <= to) replay.apply(event);
	replay.finish(span);

	const all = replay.periods;
	const periods = all
		.filter((period) => period.to > from)
		.map((period) => ({ ...period, from: Math.max(from, period.from) }));
	// Not cut to the span: the length of an outage does not depend on what is shown of it.
	const gaps = replay.gaps.filter((gap) => (gap.to ?? to) > from);
	const first = Math.min(all[0]?.from ?? Infinity, replay.gaps[0]?.from ?? Infinity);
	return {
		periods,
		gaps,
		changes: all.slice(1).filter((period, i) => period.from >= from && period.node !== all[i]?.node)
			.length,
		leaderlessMs: gaps.reduce((sum, gap) => sum + ((gap.to ?? to) - gap.from), 0),
		knownFrom: Number.isFinite(first) ? Math.max(from, first) : to
	};
}

/** Returns a column of values that only a leader knows: unknown during `gaps`, whatever was reported. */
export function onlyWithLeader(
	t: Float64Array,
	values: Float64Array,
	gaps: readonly Gap[]
): Float64Array {
	return values.map((value, i) => {
		const at = t[i] ?? 0;
		return gaps.some((gap) => at > gap.from && at <= (gap.to ?? Infinity)) ? NaN : value;
	});
}

/** Describes the elections during a gap: `terms 15 to 26, 11 elections`. */
export function gapText({ elections, firstTerm, lastTerm }: Gap): string {
	if (firstTerm === null || lastTerm === null) return 'no election started';
	const terms =
		firstTerm === lastTerm
			? `term ${String(firstTerm)}`
			: `terms ${String(firstTerm)} to ${String(lastTerm)}`;
	return `${terms}, ${plural(elections, 'election')}`;
}

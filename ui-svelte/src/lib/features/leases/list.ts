// Reads the leases, and a page of their locks and elections.

import { candidates, getLease, listLeases, type Lease } from '$lib/api/leases';
import { count } from '$lib/format/count';
import { queueNames, type Queue } from './queues';

/** The number of leases that are read at first, and added by each "Load more". */
export const LEASES_STEP = 2_000;
/** The locks and elections on a page. Each takes a request. */
export const QUEUES_PER_PAGE = 100;
/** The most leases whose further keys are read, since they may be those of locks. */
const DETAILED_MAX = 20;

export interface LeaseList {
	leases: Lease[];
	/** Whether there are more leases. */
	more: boolean;
	/** The number of locks and elections of these leases. */
	queueCount: number;
	/** One page of them. */
	queues: Queue[];
}

export async function readLeases(
	{ leasesMax, queuePage }: { leasesMax: number; queuePage: number },
	signal: AbortSignal
): Promise<LeaseList> {
	const listed: Lease[] = [];
	let next: string | null = null;
	do {
		const page = await listLeases(next, signal);
		listed.push(...page.leases);
		next = page.next;
	} while (next !== null && listed.length < leasesMax);

	// A lease that has ended meanwhile stays as it was listed.
	const detailed = new Set(listed.filter(({ more }) => more).slice(0, DETAILED_MAX));
	const withKeys = (lease: Lease) =>
		detailed.has(lease) ? getLease(lease.id, signal).catch(() => lease) : lease;
	const leases = await Promise.all(listed.map(withKeys));

	const names = queueNames(leases);
	const lastPage = Math.max(0, Math.ceil(names.length / QUEUES_PER_PAGE) - 1);
	const first = Math.min(queuePage, lastPage) * QUEUES_PER_PAGE;
	const queues = await readQueues(names.slice(first, first + QUEUES_PER_PAGE), signal);
	return { leases, more: next !== null, queueCount: names.length, queues };
}

/** Reads the queues with these names, except those that have ended meanwhile. */
export async function readQueues(names: readonly Uint8Array[], signal: AbortSignal) {
	const read = async (name: Uint8Array) => ({ name, candidates: await candidates(name, signal) });
	const queues = await Promise.all(names.map(read));
	return queues.filter((queue) => queue.candidates.length > 0);
}

/** Says which leases or locks a list leaves out; null: none. */
export function cutOff({ leases, more }: LeaseList): string | null {
	if (more) return `Only the first ${count(leases.length)} leases and their locks are shown.`;

	const hasUnreadKeys = leases.some((lease) => lease.more);
	return hasUnreadKeys ? 'Leases with very many keys may hold locks that are not shown.' : null;
}

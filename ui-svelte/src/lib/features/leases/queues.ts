// The locks and elections that leases hold or wait for.

import type { Lease, Candidate } from '$lib/api/leases';
import { keyId } from '$lib/keys/range';
import { keyLabel } from '$lib/keys/shorten';

export interface Queue {
	name: Uint8Array;
	/** The holder or leader, then the waiters. */
	candidates: readonly Candidate[];
}

/** The names of the queues that these leases are in. */
export function queueNames(leases: readonly Lease[]): Uint8Array[] {
	const names = new Map<string, Uint8Array>();
	for (const { queue } of leases.flatMap(({ lockKeys }) => lockKeys)) {
		names.set(keyId(queue), queue);
	}
	return [...names].sort(([one], [other]) => (one < other ? -1 : 1)).map(([, name]) => name);
}

/** The effects of revoking the lease: a sentence for each lock and election. */
export function losses(lease: Lease, queues: readonly Queue[]): string[] {
	return queues.flatMap(({ name, candidates }) => {
		const at = candidates.findIndex((candidate) => candidate.lease === lease.id);
		if (at < 0) return [];
		const shown = keyLabel(name);
		if (at > 0) return [`The client will stop waiting for ${shown}.`];
		const waiting = candidates.length - 1;
		return waiting === 0
			? [`This releases ${shown}. No other client is waiting.`]
			: [`This releases ${shown} to the next waiter (${waiting} waiting).`];
	});
}

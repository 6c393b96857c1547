// The locks and elections that leases have a place in.

import type { Lease, Place } from '$lib/api/leases';
import { display } from '$lib/format/key';

export interface Queue {
	name: Uint8Array;
	/** The holder or leader, then those who wait. */
	places: readonly Place[];
}

const decoder = new TextDecoder();

/** The names of the queues in which these leases have a place: the key of a place is `NAME/LEASE`. */
export function queueNames(leases: readonly Lease[]): Uint8Array[] {
	const names = new Map<string, Uint8Array>();
	for (const { id, keys } of leases) {
		for (const key of keys) {
			const end = key.length - id.length - 1;
			if (end <= 0 || decoder.decode(key.subarray(end)) !== `/${id}`) continue;
			const name = key.slice(0, end);
			names.set(display(name).text, name);
		}
	}
	return [...names].sort(([one], [other]) => (one < other ? -1 : 1)).map(([, name]) => name);
}

/** Who loses what when the lease is revoked: a sentence for each lock and election. */
export function losses(lease: Lease, queues: readonly Queue[]): string[] {
	return queues.flatMap(({ name, places }) => {
		const at = places.findIndex((place) => place.lease === lease.id);
		if (at < 0) return [];
		const shown = display(name).text;
		if (at > 0) return [`The lease leaves the queue for ${shown}.`];
		const waiting = places.length - 1;
		return waiting === 0
			? [`The lease releases ${shown}; no client is waiting.`]
			: [`The lease releases ${shown} to the next waiter (${waiting} waiting).`];
	});
}

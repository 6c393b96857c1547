// Leases, and the locks and elections that are made of them. Times are in seconds.

import { decodeText } from './base64';
import { percentEncode, request } from './client';
import type { Delete, Encoding } from './types';

export interface Lease {
	id: string;
	ttl: number;
	remaining: number;
	/** Its first keys. */
	keys: Uint8Array[];
	/** The keys that are in the queues of locks and elections. */
	lockKeys: { key: Uint8Array; queue: Uint8Array }[];
	/** There are more keys. */
	more: boolean;
}

export interface LeasePage {
	leases: Lease[];
	/** There are more leases. */
	more: boolean;
}

/** The holder of a lock, the leader of an election, or a waiter. */
export interface Candidate {
	/** The fencing token: it increases with each holder. */
	token: number;
	lease: string;
	/** Empty for a lock. */
	value: Uint8Array;
}

interface WireLease extends Omit<Lease, 'keys' | 'lockKeys'> {
	keys: { key: string; key_encoding?: Encoding; queue_bytes?: number }[];
}

interface WireCandidate extends Omit<Candidate, 'value'> {
	value: string;
	encoding?: Encoding;
}

export async function listLeases(signal?: AbortSignal): Promise<LeasePage> {
	const page = await request<{ leases: WireLease[]; next: string | null }>('GET', '/v1/leases', {
		signal
	});
	return { leases: page.leases.map(leaseOf), more: page.next !== null };
}

function leaseOf(wire: WireLease): Lease {
	const lease: Lease = { ...wire, keys: [], lockKeys: [] };
	for (const { key: text, key_encoding, queue_bytes } of wire.keys) {
		const key = decodeText(text, key_encoding);
		lease.keys.push(key);
		if (queue_bytes) lease.lockKeys.push({ key, queue: key.slice(0, queue_bytes) });
	}
	return lease;
}

export const getLease = (id: string, signal?: AbortSignal) =>
	request<Pick<Lease, 'ttl' | 'remaining'>>('GET', `/v1/leases/${id}`, { signal });

export const revokeLease = (id: string) => request<Delete>('DELETE', `/v1/leases/${id}`);

/** The candidates of a lock or an election, in queue order. */
export async function candidates(name: Uint8Array, signal?: AbortSignal): Promise<Candidate[]> {
	const path = `/v1/elections/${percentEncode(name)}`;
	const found = await request<{ leader: WireCandidate | null; candidates: WireCandidate[] }>(
		'GET',
		path,
		{
			signal
		}
	);
	const all = found.leader ? [found.leader, ...found.candidates] : [];
	return all.map(({ value, encoding, ...candidate }) => ({
		...candidate,
		value: decodeText(value, encoding)
	}));
}

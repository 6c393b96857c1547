// Leases, and the locks and elections that are made of them. Times are in seconds.

import { decodeText } from './base64';
import { percentEncode, request } from './client';
import { getPage, hasNoPath } from './kv';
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
	/** `after` of the next page; null: this is the last page. */
	next: string | null;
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

export async function listLeases(after: string | null, signal?: AbortSignal): Promise<LeasePage> {
	type WirePage = { leases: WireLease[]; next: string | null };
	const page = await request<WirePage>('GET', '/v1/leases', { query: { after }, signal });
	return { leases: page.leases.map(leaseOf), next: page.next };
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

/** Returns a lease with more of its keys than a list has. */
export const getLease = async (id: string, signal?: AbortSignal) =>
	leaseOf(await request<WireLease>('GET', `/v1/leases/${id}`, { signal }));

export const revokeLease = (id: string) => request<Delete>('DELETE', `/v1/leases/${id}`);

/** The candidates of a lock or an election, in queue order. */
export async function candidates(name: Uint8Array, signal?: AbortSignal): Promise<Candidate[]> {
	if (hasNoPath(name)) return candidatesByKey(name, signal);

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

/** Reads the keys of a queue whose name cannot be a path. */
async function candidatesByKey(name: Uint8Array, signal?: AbortSignal): Promise<Candidate[]> {
	const { items } = await getPage({ prefix: Uint8Array.of(...name, 0x2f) }, signal);
	const queued = items.filter(({ queue }) => queue?.length === name.length);
	const all = queued.map(({ create_revision, lease, value }) => ({
		token: create_revision,
		lease: lease ?? '',
		value: value ?? new Uint8Array()
	}));
	return all.sort((a, b) => a.token - b.token);
}

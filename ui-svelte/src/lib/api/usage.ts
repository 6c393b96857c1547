// The space of the keys, the load on the nodes, and backups.

import { decodeText } from './base64';
import { raw, received, request } from './client';
import type { Encoding } from './types';

export interface FolderSpace {
	prefix: Uint8Array;
	keys: number;
	/** Bytes of the keys and their current values. */
	bytes: number;
}

/** Returns the next part of the folders below a prefix. A folder may continue in a later part. */
export async function getSpace(prefix: Uint8Array, cursor: string | null, signal: AbortSignal) {
	const { folders, next } = await request<{
		folders: (Omit<FolderSpace, 'prefix'> & { prefix: string; key_encoding?: Encoding })[];
		next: string | null;
	}>('GET', '/v1/space', { query: { prefix, cursor }, timeoutMs: 60_000, signal });
	const decoded = folders.map(({ prefix, key_encoding, keys, bytes }): FolderSpace => ({
		prefix: decodeText(prefix, key_encoding),
		keys,
		bytes
	}));
	return { folders: decoded, next };
}

export interface Consumer {
	name: string;
	requests: number;
	errors: number;
	received_bytes: number;
	sent_bytes: number;
}

export type ConsumerKind = 'users' | 'addresses' | 'prefixes';

/** The requests to a node in the last `seconds`. */
export type Usage = { seconds: number } & Record<ConsumerKind, Consumer[]>;

export const getUsage = (node: string, signal: AbortSignal) =>
	request<Usage>('GET', '/v1/usage', { query: { node }, signal });

/** Downloads a backup. Fails if it is incomplete. */
export async function getBackup(): Promise<Blob> {
	const response = await raw('GET', '/v1/backup', { timeoutMs: 60_000 });
	return received(response.blob());
}

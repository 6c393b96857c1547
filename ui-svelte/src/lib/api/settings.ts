// The settings and the quotas of the cluster.

import { decodeText } from './base64';
import { request } from './client';
import { replace, type Replaced } from './condition';
import type { Encoding } from './types';

export interface Settings {
	name: string;
	key_bytes_max: number;
	value_bytes_max: number;
	history_bytes: number;
	history_age_seconds: number;
	idempotency_bytes: number;
	leases_per_user: number;
	archive_expected: boolean;
	archive_retention_seconds: number;
	voters: number;
}

export const getSettings = (signal?: AbortSignal) =>
	request<Settings>('GET', '/v1/settings', { signal });

/** Changes the given settings, all or none. Returns all settings. */
export const changeSettings = (change: Partial<Settings>) =>
	request<Settings>('PATCH', '/v1/settings', { json: change });

/** Null: no limit. */
export interface QuotaLimits {
	bytes_max: number | null;
	keys_max: number | null;
}

export interface Quota extends QuotaLimits {
	/** Empty for the whole store. */
	prefix: Uint8Array;
	bytes: number;
	keys: number;
	/** How full it is by the nearer limit: 1 at the limit. */
	share: number;
	nearly_full: boolean;
	/** Existing keys are still being counted, so the usage is too low. */
	counting: boolean;
	etag: string;
}

interface WireQuota extends Omit<Quota, 'prefix'> {
	prefix: string;
	key_encoding?: Encoding;
}

/** Returns the quotas that the user may see, in the order of their prefixes. */
export async function listQuotas(signal?: AbortSignal): Promise<Quota[]> {
	const { quotas } = await request<{ quotas: WireQuota[] }>('GET', '/v1/quotas', { signal });
	return quotas.map(({ prefix, key_encoding, ...quota }) => ({
		...quota,
		prefix: decodeText(prefix, key_encoding)
	}));
}

/** Creates or replaces the quota of a prefix. */
export const putQuota = (replaced: Replaced, prefix: Uint8Array, limits: QuotaLimits) =>
	replace('quota', replaced, (headers) =>
		request('PUT', '/v1/quotas', { query: { prefix }, json: limits, headers })
	);

export const deleteQuota = (prefix: Uint8Array) =>
	request<unknown>('DELETE', '/v1/quotas', { query: { prefix } });

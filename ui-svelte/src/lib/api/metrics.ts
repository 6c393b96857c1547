// Long-range metrics, and the times of revisions.

import { request } from './client';
import type { MetricsPage } from './types';

export type HoursRange = '1h' | '6h' | '24h';

export const getMetrics = (range: HoursRange, signal?: AbortSignal) =>
	request<MetricsPage>('GET', '/api/v1/metrics', { query: { range }, signal });

/** Pairs of a time and the revision from then on, oldest first. */
export type RevisionTimes = readonly (readonly [time: number, revision: number])[];

export const getRevisionTimes = (signal?: AbortSignal) =>
	request<RevisionTimes>('GET', '/api/v1/revisions', { signal });

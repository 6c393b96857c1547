// The history of the metrics.

import { request } from './client';
import type { MetricsPage } from './types';

/** Returns the metrics of a period, in the finest interval that is retained for it. */
export const getMetrics = (period: { since: number; until?: number }, signal?: AbortSignal) =>
	request<MetricsPage>('GET', '/api/v1/metrics', { query: period, signal });

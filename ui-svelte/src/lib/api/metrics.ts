// Long-range metrics.

import { request } from './client';
import type { MetricsPage } from './types';

export type HoursRange = '1h' | '6h' | '24h';

export const getMetrics = (range: HoursRange, signal?: AbortSignal) =>
	request<MetricsPage>('GET', '/api/v1/metrics', { query: { range }, signal });

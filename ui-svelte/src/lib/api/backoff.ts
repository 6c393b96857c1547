// When to reconnect a stream.

import type { ApiError } from './client';

const DELAY_MAX_MS = 5_000;

/** Returns the delay before attempt number `attempt`; null: retrying does not help. */
export function backOff(error: ApiError | null, attempt: number, firstMs: number): number | null {
	// A missing response, an overloaded server and a missing token are temporary; other errors are not.
	if (error && error.status !== 0 && error.status !== 401 && !error.retryable) return null;
	if (error?.retryAfterMs) return error.retryAfterMs;
	return Math.min(DELAY_MAX_MS, firstMs * 2 ** (attempt - 1));
}

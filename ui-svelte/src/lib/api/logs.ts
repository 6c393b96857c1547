// The log of a node: its last lines, and new lines as they are written.

import { raw, received, type ApiError } from './client';
import { backOff } from './backoff';
import { sse, type Closable } from './sse';

export type LogLevel = 'trace' | 'debug' | 'info' | 'warn' | 'error';

export interface LogLine {
	/** The timestamp of the line, if any. */
	time: number | null;
	level: LogLevel | null;
	/** The line, without colors. */
	text: string;
}

export interface LogQuery {
	/** The lowest level to include. */
	level?: LogLevel | undefined;
	/** Search in the text, case-insensitive. */
	q?: string | undefined;
	since?: number | undefined;
	until?: number | undefined;
	/** How many of the last lines to return first. */
	lines?: number | undefined;
	/** The position to resume from, in place of the last lines. */
	from?: string | undefined;
}

export interface LogHandlers {
	/** `position` is where to resume; empty until the first lines are complete. */
	onlines: (lines: LogLine[], position: string) => void;
	/** Lines were skipped: how many, or null if unknown. */
	ongap: (dropped: number | null) => void;
	onopen?: () => void;
	/** The connection broke. The next attempt is at `retryAt`; null: there is none. */
	onbreak?: (error: ApiError | null, retryAt: number | null) => void;
}

const logPath = (id: string) => `/api/v1/nodes/${encodeURIComponent(id)}/logs`;

/** The most lines that the launcher returns. */
const LINES_MAX = 10_000;

/** Downloads the last lines as text. */
export async function logFile(id: string, query: LogQuery = {}): Promise<Blob> {
	const response = await raw('GET', logPath(id), { query: { lines: LINES_MAX, ...query } });
	return received(response.blob());
}

export function followLogs(id: string, query: LogQuery, handlers: LogHandlers): Closable {
	return sse(
		logPath(id),
		{ query: { follow: true, ...query } },
		{
			onopen: () => handlers.onopen?.(),
			onmessage({ event, data, id }) {
				if (event === 'lines') {
					handlers.onlines((JSON.parse(data) as { lines: LogLine[] }).lines, id);
				}
				if (event === 'gap')
					handlers.ongap((JSON.parse(data) as { dropped: number | null }).dropped);
			},
			onbreak(error, attempt, retryMs) {
				const wait = backOff(error, attempt, retryMs);
				handlers.onbreak?.(error, wait === null ? null : Date.now() + wait);
				return wait;
			}
		}
	);
}

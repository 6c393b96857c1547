// Follows the log of a node.
import { followLogs, type LogQuery } from '$lib/api/logs';
import type { ApiError } from '$lib/api/client';
import { whileVisible } from '$lib/live/visible';
import { KeptLines, type LogEntry } from './kept-lines';

/** The number of lines to start with. */
export const FIRST_LINES = 2_000;

export class Tail {
	entries = $state.raw<readonly LogEntry[]>([]);
	/** Whether the response has started. Only then does an empty list mean an empty log. */
	open = $state(false);
	/** Why the connection broke; null while it is open. */
	error = $state.raw<{ reason: ApiError | null; retryAt: number | null } | null>(null);

	/** Follows a log until the returned function is called. */
	follow(id: string, query: Omit<LogQuery, 'lines' | 'from'>): () => void {
		const kept = new KeptLines();
		this.entries = [];
		this.open = false;
		this.error = null;
		/** Where to resume after a break; empty: start again. */
		let position = '';
		let frame = 0;

		// Batches arrive up to ten times a second; the list is updated once per frame.
		const paint = () => {
			frame = 0;
			if (kept.flush()) this.entries = kept.entries;
		};
		const soon = () => (frame ||= requestAnimationFrame(paint));

		const connect = () =>
			followLogs(
				id,
				{ ...query, ...(position === '' ? { lines: FIRST_LINES } : { from: position }) },
				{
					onopen: () => {
						if (position === '') kept.clear();
						this.open = true;
						this.error = null;
					},
					onlines: (lines, at) => {
						kept.lines(lines);
						position = at;
						soon();
					},
					ongap: (dropped) => {
						kept.gap(dropped);
						soon();
					},
					onbreak: (reason, retryAt) => (this.error = { reason, retryAt })
				}
			);
		const stream = whileVisible(connect);
		return () => {
			cancelAnimationFrame(frame);
			stream.close();
		};
	}
}

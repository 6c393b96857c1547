// The connection to the server's stream, in the tab that reads it.

import { backOff } from '../api/backoff';
import { sse, type Closable, type Message } from '../api/sse';

/** The state of the connection, shared with all tabs. */
export interface StreamStatus {
	phase: 'connecting' | 'open' | 'waiting';
	/** The number of consecutive failed attempts. */
	attempt: number;
	/** The time of the next attempt, by the browser's clock. */
	retryAt: number | null;
}

export const CONNECTING: StreamStatus = {
	phase: 'connecting',
	attempt: 0,
	retryAt: null
};

export interface StreamHandlers {
	onmessage: (message: Message) => void;
	onstatus: (status: StreamStatus) => void;
}

/** Reads the stream after the message `lastEventId`; if that is empty, it starts with a snapshot. */
export function openStream(lastEventId: string, handlers: StreamHandlers): Closable {
	let reconnectMs: number | null = null;
	handlers.onstatus(CONNECTING);
	return sse(
		'/api/v1/stream',
		{ lastEventId },
		{
			onopen: () => handlers.onstatus({ ...CONNECTING, phase: 'open' }),
			onmessage(message) {
				if (message.event === 'bye') {
					reconnectMs = (JSON.parse(message.data) as { retry_ms: number }).retry_ms;
				}
				handlers.onmessage(message);
			},
			onbreak(error, attempt, retryMs) {
				// Every page needs the stream, so it always reconnects.
				const wait = reconnectMs ?? backOff(error, attempt, retryMs) ?? retryMs;
				reconnectMs = null;
				handlers.onstatus({
					phase: 'waiting',
					attempt,
					retryAt: Date.now() + wait
				});
				return wait;
			}
		}
	);
}

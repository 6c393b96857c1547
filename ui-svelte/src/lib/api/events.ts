// The events that the server stores.

import { raw, received, request, type Query } from './client';
import type { Event, Severity } from './types';

export interface EventFilter {
	kinds?: readonly string[] | undefined;
	/** The lowest severity to include. */
	severity?: Severity | undefined;
	node?: string | undefined;
	since?: number | undefined;
	until?: number | undefined;
	/** Only events older than this id: `next` of the previous page. */
	before?: number | undefined;
	limit?: number | undefined;
}

export interface EventPage {
	/** Newest first. */
	events: Event[];
	/** `before` of the next page; null: this is the last page. */
	next: number | null;
}

const PATH = '/api/v1/events';

function queryOf({ kinds, ...rest }: EventFilter): Query {
	return { kind: kinds && kinds.length > 0 ? kinds.join(',') : undefined, ...rest };
}

export const listEvents = (filter: EventFilter = {}, signal?: AbortSignal) =>
	request<EventPage>('GET', PATH, { query: queryOf(filter), signal });

/** Returns all matching events as JSON lines. A plain link cannot request this format: it needs a header. */
export async function exportEvents(filter: EventFilter = {}): Promise<string> {
	const headers = { accept: 'application/x-ndjson' };
	const response = await raw('GET', PATH, { query: queryOf(filter), headers });
	return received(response.text());
}

// The filter of an event list: in the URL, as API parameters, and for live events. The last two must
// give the same result.
import type { EventFilter } from '$lib/api/events';
import type { Event, Severity } from '$lib/api/types';
import { mentions } from './kinds';

export const MINUTE = 60_000;

/** The relative time ranges to choose from. */
export const SPANS = {
	'15m': { label: 'Last 15 minutes', ms: 15 * MINUTE },
	'1h': { label: 'Last hour', ms: 60 * MINUTE },
	'24h': { label: 'Last 24 hours', ms: 24 * 60 * MINUTE },
	'7d': { label: 'Last 7 days', ms: 7 * 24 * 60 * MINUTE }
} as const;
export type Span = keyof typeof SPANS;

export interface Filter {
	/** Empty: all kinds. */
	kinds: string[];
	/** The lowest severity to include. */
	severity: Severity | null;
	node: string | null;
	q: string;
	last: Span | null;
	/** An absolute range, in place of `last`. */
	since: number | null;
	until: number | null;
}

export const NO_FILTER: Filter = {
	kinds: [],
	severity: null,
	node: null,
	q: '',
	last: null,
	since: null,
	until: null
};

const SEVERITIES: readonly Severity[] = ['info', 'warning', 'error'];

function isSpan(value: string | null): value is Span {
	return value !== null && Object.hasOwn(SPANS, value);
}

function moment(value: string | null): number | null {
	return value !== null && /^\d{1,15}$/.test(value) ? Number(value) : null;
}

/** Parses the query of the URL. Invalid values are ignored. */
export function parseFilter(params: URLSearchParams): Filter {
	const last = params.get('last');
	const severity = params.get('severity');
	return {
		kinds: (params.get('kind') ?? '').split(',').filter((kind) => kind !== ''),
		severity: SEVERITIES.find((known) => known === severity) ?? null,
		node: params.get('node') || null,
		q: params.get('q') ?? '',
		last: isSpan(last) ? last : null,
		since: isSpan(last) ? null : moment(params.get('since')),
		until: isSpan(last) ? null : moment(params.get('until'))
	};
}

/** The inverse of `parseFilter`. */
export function filterParams(filter: Filter): URLSearchParams {
	const params = new URLSearchParams();
	const { kinds, ...others } = filter;
	if (kinds.length > 0) params.set('kind', kinds.join(','));
	for (const [name, value] of Object.entries(others)) {
		if (value !== null && value !== '') params.set(name, String(value));
	}
	return params;
}

/** The parameters of the API, and the search. The page searches, since it words what is shown. */
export type Query = EventFilter & { q?: string | undefined };

/** Resolves a filter; `now` is the server's time. */
export function toQuery(filter: Filter, now: number): Query {
	const { kinds, severity, node, q, last, since, until } = filter;
	const from = last ? now - SPANS[last].ms : since;
	return {
		kinds,
		severity: severity ?? undefined,
		node: node ?? undefined,
		q: q || undefined,
		since: from ?? undefined,
		until: until ?? undefined
	};
}

const rank = (severity: Severity) => SEVERITIES.indexOf(severity);

/** Whether an event matches the filter, by the same rules as the server. */
export function accepts(filter: Query, event: Event): boolean {
	const { kinds = [], severity, node, q, since, until } = filter;
	return (
		(kinds.length === 0 || kinds.includes(event.kind)) &&
		(!severity || rank(event.severity) >= rank(severity)) &&
		(!node || event.node === node || event.actor === node) &&
		(!q || mentions(event, q)) &&
		(since === undefined || event.t >= since) &&
		(until === undefined || event.t <= until)
	);
}

/** Returns the number of active filters, without the search. */
export function conditions(filter: Filter): number {
	const { kinds, severity, node, last, since, until } = filter;
	const time = last !== null || since !== null || until !== null;
	return [kinds.length > 0, severity !== null, node !== null, time].filter(Boolean).length;
}

export function sameFilter(a: Filter, b: Filter): boolean {
	return filterParams(a).toString() === filterParams(b).toString();
}

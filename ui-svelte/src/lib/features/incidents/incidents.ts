// Texts about incidents. Pure functions.
import type { Incident } from '$lib/api/types';
import { plural } from '$lib/format/count';
import { age, duration } from '$lib/format/duration';
import { sentence } from '$lib/format/sentence';

/** Returns `Outage`, or the kind of its finding in words: `Member unreachable`. */
export function incidentTitle({ kind, outage }: Pick<Incident, 'kind' | 'outage'>): string {
	return outage ? 'Outage' : sentence(kind.replaceAll('_', ' '));
}

/** Describes the duration and, for an outage, the failed requests. */
export function incidentEffect(incident: Incident, now: number): string {
	const { started, ended, failed_requests: failed } = incident;
	const length =
		ended === null
			? `Ongoing for ${age(Math.max(0, now - started))}`
			: `Resolved after ${duration(ended - started)}`;
	if (!incident.outage) return length;
	if (failed === null) return `${length} · failed requests unknown`;
	return `${length} · at least ${plural(failed, 'request')} failed`;
}

/** The events around an incident: its causes and the response. */
const BEFORE_MS = 5_000;
const AFTER_MS = 30_000;

/** Returns the query string that filters the Events page to the time of an incident. */
export function eventsAround({ started, ended }: Incident): string {
	const since = `since=${started - BEFORE_MS}`;
	return ended === null ? since : `${since}&until=${ended + AFTER_MS}`;
}

/** The charts, logs and changed keys of an incident begin this long before it, and end this long after it. */
const CONTEXT_MS = 60_000;

export function periodAround({ started, ended }: Incident, now: number) {
	return { from: started - CONTEXT_MS, to: (ended ?? now) + CONTEXT_MS };
}

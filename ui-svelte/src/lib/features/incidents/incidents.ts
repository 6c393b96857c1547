// Texts about incidents. Pure functions.
import type { Incident } from '$lib/api/types';
import { plural } from '$lib/format/count';
import { age, duration } from '$lib/format/duration';
import { sentence } from '$lib/format/sentence';

/** Returns `Outage`, or the kind of its finding in words: `Member unreachable`. */
export function incidentTitle({ kind, outage }: Pick<Incident, 'kind' | 'outage'>): string {
	return outage ? 'Outage' : sentence(kind.replaceAll('_', ' '));
}

/** Returns those that have not ended or are not acknowledged. */
export function needingAttention(incidents: readonly Incident[]): Incident[] {
	return incidents.filter((one) => one.ended === null || one.acknowledged_by === null);
}

/** Describes the length and the effect: `28 s, 14 requests failed`. */
export function incidentEffect(incident: Incident, now: number): string {
	const { started, ended, failed_requests: failed } = incident;
	const length =
		ended === null
			? `for ${age(Math.max(0, now - started))}`
			: `resolved after ${duration(ended - started)}`;
	if (!incident.outage) return length;
	return `${length}, ${failed === 0 ? 'no request failed' : `${plural(failed, 'request')} failed`}`;
}

/** The events around an incident: its causes and the response. */
const BEFORE_MS = 5_000;
const AFTER_MS = 30_000;

export function eventsAround({ started, ended }: Incident): { since: number; until?: number } {
	const since = started - BEFORE_MS;
	return ended === null ? { since } : { since, until: ended + AFTER_MS };
}

/** The charts, logs and changed keys of an incident begin this long before it, and end this long after it. */
const CONTEXT_MS = 60_000;

export function periodAround({ started, ended }: Incident, now: number) {
	return { from: started - CONTEXT_MS, to: (ended ?? now) + CONTEXT_MS };
}

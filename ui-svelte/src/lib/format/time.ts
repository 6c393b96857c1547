// Times, in the time zone that the user has chosen.

import { prefs } from '$lib/state/prefs.svelte';
import { known, UNKNOWN, type MaybeNumber } from './unknown';

const TWO = '2-digit';
const formats = (zone: { timeZone?: string }) => ({
	clock: new Intl.DateTimeFormat('en-GB', {
		...zone,
		hour: TWO,
		minute: TWO,
		second: TWO,
		hourCycle: 'h23'
	}),
	day: new Intl.DateTimeFormat('en-CA', { ...zone, year: 'numeric', month: TWO, day: TWO })
});
const FORMATS = { local: formats({}), utc: formats({ timeZone: 'UTC' }) };
const clock = (ms: number) => FORMATS[prefs.zone].clock.format(ms);

/** Formats the date: `2026-03-01`. */
export const day = (ms: number) => FORMATS[prefs.zone].day.format(ms);

/** Returns the name of a time zone: `Europe/Berlin`. */
export const zoneName = (zone = prefs.zone) => FORMATS[zone].day.resolvedOptions().timeZone;

/** Returns how far the chosen time zone is ahead of UTC at the time `ms`, in milliseconds. */
export const zoneOffset = (ms: number) =>
	prefs.zone === 'utc' ? 0 : -new Date(ms).getTimezoneOffset() * 60_000;

/** Formats a time for a `datetime-local` field: `2026-11-23T14:30:05`. */
export const toField = (ms: number | null) => (ms === null ? '' : `${day(ms)}T${clock(ms)}`);

/** The inverse of `toField`. */
export function fromField(text: string): number | null {
	const ms = new Date(prefs.zone === 'utc' ? `${text}Z` : text).getTime();
	return Number.isFinite(ms) ? Math.max(0, ms) : null;
}

/** Formats the time of day: `14:32:07`. */
export function clockTime(ms: MaybeNumber): string {
	return known(ms) ? clock(ms) : UNKNOWN;
}

/** Formats a time of today as the time of day, and any other with its date. */
export function moment(ms: number, now: number): string {
	return day(ms) === day(now) ? clock(ms) : dateTime(ms);
}

/** Formats date and time: `2026-03-01 14:32:07`. */
export function dateTime(ms: MaybeNumber): string {
	return known(ms) ? `${day(ms)} ${clock(ms)}` : UNKNOWN;
}

/** Converts between times and revisions, with the samples that the launcher has taken. */
import type { RevisionTimes } from '$lib/api/metrics';
import { count } from '$lib/format/count';
import { moment } from '$lib/format/time';

/** Returns the first index for which `matches` is true; the samples before it do not match. */
function first(times: RevisionTimes, matches: (sample: RevisionTimes[number]) => boolean): number {
	let [low, high] = [0, times.length];
	while (low < high) {
		const middle = (low + high) >> 1;
		const sample = times[middle];
		if (sample !== undefined && matches(sample)) high = middle;
		else low = middle + 1;
	}
	return low;
}

/** Returns when a revision was written; null if it is older than the samples, or newer. */
export function timeOf(times: RevisionTimes, revision: number): number | null {
	const at = first(times, ([, sampled]) => sampled >= revision);
	// Nothing is known about the time before the first sample.
	return at === 0 ? null : (times[at]?.[0] ?? null);
}

/** Returns the revision of the store at a time; null if that is before the samples. */
export function revisionAt(times: RevisionTimes, time: number): number | null {
	return times[first(times, ([t]) => t > time) - 1]?.[1] ?? null;
}

/** Describes when a revision was written: `14:32:07`, or else its number. */
export function whenText(times: RevisionTimes, revision: number, now: number): string {
	const time = timeOf(times, revision);
	if (time !== null) return moment(time, now);
	// Samples are taken once a second.
	const isNew = revision > (times.at(-1)?.[1] ?? Infinity);
	return isNew ? 'just now' : `revision ${count(revision)}`;
}

// The number of errors since the Events page was last opened.

import type { Event } from '$lib/api/types';
import { ROOT } from '$lib/api/credentials';
import { store, stored } from '$lib/state/stored';

const NAME = `events-seen${ROOT}`;

/** Counts the errors in `events` that are newer than the event `seen`. */
export function newErrors(events: readonly Event[], seen: number): number {
	return events.filter((event) => event.severity === 'error' && event.id > seen).length;
}

class ErrorsSeen {
	#seen = $state<number | null>(Number(stored(NAME)) || null);

	/** Marks all `events` as seen. */
	markSeen(events: readonly Event[]): void {
		const newest = events[0]?.id;
		if (newest === undefined || newest === this.#seen) return;
		this.#seen = newest;
		store(NAME, String(newest));
	}

	/** On the first visit, and with the events of another cluster, everything counts as seen. */
	init(events: readonly Event[]): void {
		const newest = events[0]?.id ?? 0;
		if (this.#seen === null || this.#seen > newest) this.markSeen(events);
	}

	count(events: readonly Event[]): number {
		return this.#seen === null ? 0 : newErrors(events, this.#seen);
	}
}

export const errorsSeen = new ErrorsSeen();

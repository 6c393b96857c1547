// The events of a list: older ones are loaded page by page, new ones are added as they happen.
import { ApiError } from '$lib/api/client';
import { listEvents, type EventPage } from '$lib/api/events';
import type { Event } from '$lib/api/types';
import { accepts, type Query } from './filter';

const PAGE = 200;
/** The most events that the server returns at a time. */
const SEARCHED_PAGE = 1_000;

export class Feed {
	/** Newest first. */
	events = $state.raw<readonly Event[]>([]);
	/** New events that are held back while the list is scrolled down; newest first. */
	waiting = $state.raw<readonly Event[]>([]);
	state = $state<'loading' | 'ready' | 'failed'>('loading');
	error = $state.raw<ApiError | null>(null);
	/** Whether there are older events. */
	more = $state(false);

	#filter: Query;
	#next: number | null = null;
	#busy = false;
	/** The id of the newest live event, whether or not it matches the filter. */
	#newestLive = 0;
	#closed = new AbortController();

	constructor(filter: Query) {
		this.#filter = filter;
		void this.reload();
	}

	/** Loads the list again, starting with the newest event. */
	async reload(): Promise<void> {
		this.#next = null;
		await this.#load();
	}

	/** Loads the next page of older events, if there is one. */
	async older(): Promise<void> {
		if (this.#next !== null && this.state === 'ready') await this.#load();
	}

	/** Retries the page that failed to load. */
	async retry(): Promise<void> {
		await this.#load();
	}

	close(): void {
		this.#closed.abort();
	}

	async #load(): Promise<void> {
		if (this.#busy) return;
		this.#busy = true;
		const before = this.#next ?? undefined;
		try {
			const page = await this.#page(before);
			this.events = before === undefined ? page.events : [...this.events, ...page.events];
			if (before === undefined) this.waiting = [];
			this.#next = page.next;
			this.more = page.next !== null;
			this.error = null;
			this.state = 'ready';
		} catch (error) {
			if (this.#closed.signal.aborted) return;
			if (!(error instanceof ApiError)) throw error;
			this.error = error;
			this.state = 'failed';
		} finally {
			this.#busy = false;
		}
	}

	/** Returns the next events. A search reads on until it has found a page of them. */
	async #page(before: number | undefined): Promise<EventPage> {
		const { q, ...filter } = this.#filter;
		const { signal } = this.#closed;
		if (!q) return listEvents({ ...filter, before, limit: PAGE }, signal);

		const events: Event[] = [];
		let next = before ?? null;
		do {
			const page = await listEvents(
				{ ...filter, before: next ?? undefined, limit: SEARCHED_PAGE },
				signal
			);
			events.push(...page.events.filter((event) => accepts({ q }, event)));
			next = page.next;
		} while (next !== null && events.length < PAGE);
		return { events, next };
	}

	/** Adds live events, newest first. With `hold` they are held back until `release`. */
	offer(live: readonly Event[], hold: boolean): void {
		const newest = live[0];
		if (this.state === 'loading' || this.#busy || !newest) return;
		const known = this.waiting[0]?.id ?? this.events[0]?.id ?? 0;
		// Events are missing between the list and the live ones: load them.
		const gap = (live.at(-1)?.id ?? 0) > Math.max(known, this.#newestLive) + 1;
		this.#newestLive = Math.max(this.#newestLive, newest.id);
		if (gap) {
			void this.reload();
			return;
		}
		const fresh = live.filter((event) => event.id > known && accepts(this.#filter, event));
		if (fresh.length === 0) return;
		this.waiting = [...fresh, ...this.waiting];
		if (!hold) this.release();
	}

	/** Shows the events that were held back. */
	release(): void {
		if (this.waiting.length === 0) return;
		this.events = [...this.waiting, ...this.events];
		this.waiting = [];
	}
}

// The leases with their locks and elections, polled while the page is open.

import { ApiError } from '$lib/api/client';
import { listLeases, candidates, type LeasePage } from '$lib/api/leases';
import { queueNames, type Queue } from './queues';

/** Time between two requests. */
const POLL_EVERY_MS = 2_000;
/** The most locks and elections to show. */
export const QUEUES_MAX = 50;

export class LeaseList {
	page = $state.raw<LeasePage | null>(null);
	queues = $state.raw<readonly Queue[]>([]);
	/** The error of the last request. */
	error = $state.raw<ApiError | null>(null);
	#timer: ReturnType<typeof setTimeout> | undefined;
	#ended = new AbortController();

	/** Polls until the returned function is called. */
	follow(): () => void {
		this.#ended = new AbortController();
		void this.#poll();
		return () => {
			this.#ended.abort();
			clearTimeout(this.#timer);
		};
	}

	/** Reads everything again now. */
	refresh(): void {
		clearTimeout(this.#timer);
		void this.#poll();
	}

	async #poll(): Promise<void> {
		const { signal } = this.#ended;
		// A hidden tab sends no requests.
		if (!document.hidden) await this.#read(signal);
		if (signal.aborted) return;
		clearTimeout(this.#timer);
		this.#timer = setTimeout(() => void this.#poll(), POLL_EVERY_MS);
	}

	async #read(signal: AbortSignal): Promise<void> {
		try {
			const page = await listLeases(signal);
			const names = queueNames(page.leases).slice(0, QUEUES_MAX);
			const read = names.map(async (name) => ({
				name,
				candidates: await candidates(name, signal)
			}));
			// A queue may have ended meanwhile.
			this.queues = (await Promise.all(read)).filter((queue) => queue.candidates.length > 0);
			this.page = page;
			this.error = null;
		} catch (reason) {
			if (signal.aborted) return;
			if (!(reason instanceof ApiError)) throw reason;
			this.error = reason;
		}
	}
}

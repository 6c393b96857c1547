// The number of keys. Counting scans all of them, so it is repeated rarely, and the number is shown with its
// age.
import { untrack } from 'svelte';
import { messageOf } from '$lib/api/client';
import type { Consistency } from '$lib/api/kv';
import { live } from '$lib/live/cluster.svelte';
import { clock } from '$lib/live/clock.svelte';

const EVERY_MS = 15_000;
/**
 * The pause after a count is at least this many times its duration, so that counting takes 5 % of the
 * time.
 */
const PAUSE_FACTOR = 20;
const COUNTS_MAX = 240;

export interface KeyCount {
	count: number;
	revision: number;
	at: number;
	consistency: Consistency;
}

export class Keys {
	/** The latest count; null: none yet. */
	last = $state.raw<KeyCount | null>(null);
	/** The counts since the page was opened. */
	counts = $state.raw(new Float64Array());
	/** The error of the last count. */
	error = $state<string | null>(null);

	/** Counts periodically until the returned function is called. */
	start(): () => void {
		let timer: ReturnType<typeof setTimeout> | undefined;
		const ended = new AbortController();
		const run = async () => {
			const began = performance.now();
			if (!document.hidden) await this.#count(ended.signal);
			if (ended.signal.aborted) return;
			const took = performance.now() - began;
			timer = setTimeout(() => void run(), Math.max(EVERY_MS, took * PAUSE_FACTOR));
		};
		untrack(() => void run());
		return () => {
			clearTimeout(timer);
			ended.abort();
		};
	}

	async #count(signal: AbortSignal) {
		// Without a leader only a local count is possible.
		const hasLeader = live.cluster === null || live.cluster.leader !== null;
		const consistency: Consistency = hasLeader ? 'linearizable' : 'local';
		try {
			// Imported lazily: it is not needed for the first paint.
			const { countKeys } = await import('$lib/api/kv');
			const { count, revision } = await countKeys({ consistency }, signal);
			this.last = { count, revision, at: clock.now, consistency };
			this.counts = Float64Array.from([...this.counts.slice(1 - COUNTS_MAX), count]);
			this.error = null;
		} catch (error) {
			if (!signal.aborted) this.error = messageOf(error);
		}
	}
}

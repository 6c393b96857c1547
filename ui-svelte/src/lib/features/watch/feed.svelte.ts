/**
 * The live changes of a key, or under a prefix.
 *
 * * Rows are in revision order. At most `ROWS_MAX` are kept, and the dropped ones are counted.
 * * Changes that the server could not deliver are shown as a gap.
 * * While the feed is paused, changes are still received.
 * * After a lost connection it resumes after the last revision, so that no change is missed.
 */
import type { ApiError } from '$lib/api/client';
import { watch, type Change, type Closable, type Entry } from '$lib/api/kv';
import { clock } from '$lib/live/clock.svelte';
import { whileVisible } from '$lib/live/visible';
import type { Keys } from '$lib/state/permissions';
import { Rate, Rows } from './rows';

export type FeedRow =
	| { id: number; at: number; kind: 'put'; revision: number; key: Uint8Array; entry: Entry }
	| { id: number; at: number; kind: 'delete'; revision: number; key: Uint8Array }
	| { id: number; at: number; kind: 'gap'; from: number; to: number };

export type FeedState =
	| { phase: 'connecting' }
	| { phase: 'live' }
	| { phase: 'broken'; error: ApiError | null; retryAt: number }
	| { phase: 'ended'; error: ApiError | null };

/** The least time between two updates of the list: thousands of rows may arrive per second. */
const PAINT_MS = 100;

export class Feed {
	state = $state.raw<FeedState>({ phase: 'connecting' });
	/** The shown rows, oldest first. */
	rows = $state.raw<readonly FeedRow[]>([]);
	dropped = $state(0);
	/** The number of new rows while paused. */
	waiting = $state(0);
	/** All changes up to this revision have been received. */
	progress = $state<number | null>(null);
	#paused = $state(false);
	#kept = new Rows<FeedRow>();
	#rate = new Rate();
	#next = 0;
	#shown = 0;
	#last: number | null = null;
	#stream: Closable | null = null;
	#painting: ReturnType<typeof setTimeout> | undefined;

	constructor(
		readonly keys: Keys,
		/** The first revision; null: only new changes. */
		readonly from: number | null
	) {
		this.#last = from === null ? null : from - 1;
	}

	/** The recent rate of changes per second. */
	get rate(): number {
		return this.#rate.at(clock.now);
	}

	get paused(): boolean {
		return this.#paused;
	}

	set paused(paused: boolean) {
		this.#paused = paused;
		if (!paused) this.#paint();
	}

	start(): () => void {
		this.#stream = whileVisible(() => this.#open());
		return () => {
			this.#stream?.close();
			clearTimeout(this.#painting);
		};
	}

	/** Starts again with new changes, after the watch has ended. */
	restart(): void {
		this.#stream?.close();
		this.#last = null;
		this.progress = null;
		this.start();
	}

	clear(): void {
		this.#kept.clear();
		this.#shown = 0;
		this.#paint();
	}

	#open(): Closable {
		this.state = { phase: 'connecting' };
		const from = this.#last === null ? undefined : this.#last + 1;
		return watch(
			{ ...this.keys, from, time: true },
			{
				onopen: () => (this.state = { phase: 'live' }),
				onchange: (revision, changes, _user, time) => this.#changed(revision, changes, time),
				onprogress: (revision) => {
					this.#last = revision;
					this.progress = revision;
				},
				onresync: (from, to) => {
					this.#last = to;
					this.#add([{ id: this.#id(), at: clock.now, kind: 'gap', from, to }]);
				},
				onbreak: (error, retryAt) => {
					this.state =
						retryAt === null ? { phase: 'ended', error } : { phase: 'broken', error, retryAt };
				}
			}
		);
	}

	#changed(revision: number, changes: readonly Change[], time: number | null): void {
		this.#last = revision;
		this.progress = revision;
		this.#rate.add(changes.length, clock.now);
		const at = time ?? clock.now;
		this.#add(
			changes.map((change): FeedRow => {
				const id = this.#id();
				return change.type === 'put'
					? { id, at, kind: 'put', revision, key: change.entry.key, entry: change.entry }
					: { id, at, kind: 'delete', revision, key: change.key };
			})
		);
	}

	#id(): number {
		this.#next += 1;
		return this.#next;
	}

	#add(rows: readonly FeedRow[]): void {
		this.#kept.add(rows);
		if (this.#paused) {
			this.waiting = this.#kept.added - this.#shown;
			return;
		}
		this.#painting ??= setTimeout(() => this.#paint(), PAINT_MS);
	}

	#paint(): void {
		clearTimeout(this.#painting);
		this.#painting = undefined;
		if (this.#paused) return;
		this.rows = this.#kept.kept();
		this.dropped = this.#kept.dropped();
		this.#shown = this.#kept.added;
		this.waiting = 0;
	}
}

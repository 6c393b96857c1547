/**
 * The one way to load data for a page. `Loaded.svelte` shows its state.
 *
 * * A value belongs to the reactive state that `load` reads before its first `await`. When that
 *   changes, the value is dropped, so it is never shown for another input.
 * * A value whose reload has failed is kept, and is stale.
 * * A response never replaces that of a later request.
 * * It is loaded again when the user signs in, or gets other permissions.
 */
import { untrack } from 'svelte';
import { clock } from '$lib/live/clock.svelte';
import { session } from './session.svelte';

/** `showPart` shows an incomplete value while the first load goes on. */
type Load<T> = (signal: AbortSignal, showPart: (part: T) => void) => Promise<T>;

/** A load that failed is repeated after this time. */
const RETRY_MS = 5_000;
/** The pause after a load is at least this many times its duration. */
const PAUSE_FACTOR = 10;

export class Resource<T> {
	value = $state.raw<T | null>(null);
	/** Why the last load has failed. */
	error = $state.raw<unknown>(null);
	/** When the value was complete, by the server's clock. */
	loadedAt = $state<number | null>(null);

	readonly #load: Load<T>;
	readonly #everyMs: number;
	#request = new AbortController();
	#timer: ReturnType<typeof setTimeout> | undefined;
	#isFollowed = false;

	/** With `everyMs`, it is polled while the tab is visible. */
	constructor(load: Load<T>, { everyMs = Infinity } = {}) {
		this.#load = load;
		this.#everyMs = everyMs;
	}

	get state(): 'loading' | 'current' | 'stale' | 'failed' {
		if (this.error !== null) return this.loadedAt === null ? 'failed' : 'stale';
		return this.loadedAt === null ? 'loading' : 'current';
	}

	/** Keeps it loaded while the calling component is mounted. */
	follow(): this {
		$effect(() => {
			this.value = null;
			this.error = null;
			this.loadedAt = null;
			this.#isFollowed = true;
			void this.#run();

			return () => {
				this.#isFollowed = false;
				this.#stop();
			};
		});
		session.onRenewal(() => void this.reload());
		return this;
	}

	/** Loads it again, and keeps the present value until then. */
	reload = (): Promise<void> => untrack(() => this.#run());

	#stop(): void {
		this.#request.abort();
		clearTimeout(this.#timer);
	}

	async #run(): Promise<void> {
		this.#stop();
		this.#request = new AbortController();
		const { signal } = this.#request;
		const began = performance.now();

		try {
			const value = await this.#load(signal, (part) => {
				if (!signal.aborted && this.loadedAt === null) this.value = part;
			});
			if (signal.aborted) return;
			this.value = value;
			this.error = null;
			this.loadedAt = clock.now;
			this.#schedule(Math.max(this.#everyMs, (performance.now() - began) * PAUSE_FACTOR));
		} catch (error) {
			if (signal.aborted) return;
			this.error = error;
			this.#schedule(Math.min(this.#everyMs, RETRY_MS));
		}
	}

	#schedule(ms: number): void {
		if (!this.#isFollowed || ms === Infinity) return;
		const poll = () => (document.hidden ? this.#schedule(ms) : void this.#run());
		this.#timer = setTimeout(poll, ms);
	}
}

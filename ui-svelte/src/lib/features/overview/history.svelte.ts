// The events about leadership before the page was opened. The stream starts with the latest events of any
// kind, which may not go back far enough.
import { listEvents } from '$lib/api/events';
import type { Event } from '$lib/api/types';
import { sync } from '$lib/charts/sync.svelte';
import { LEADERSHIP_KINDS } from '$lib/charts/timeline';
import { live } from '$lib/live/cluster.svelte';
import { Resource } from '$lib/state/resource.svelte';
import { merged } from './figures';

const EVENTS_MAX = 300;

/** Create it while a component is initialized. */
export class History {
	// If this fails, the timeline starts later and says so.
	readonly #older = new Resource<readonly Event[]>(async (signal) => {
		const filter = { kinds: LEADERSHIP_KINDS, until: sync.period?.to, limit: EVENTS_MAX };
		return (await listEvents(filter, signal)).events;
	}).follow();

	/** Newest first: the events of the stream, and earlier ones about leadership. */
	readonly events = $derived(merged(live.events, this.#older.value ?? []));

	constructor() {
		// The stream may have missed events while it was down.
		$effect(() => {
			if (live.connection === 'live') void this.#older.reload();
		});
	}
}

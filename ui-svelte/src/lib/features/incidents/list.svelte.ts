// The stored incidents. The stream starts with only the ongoing ones.

import { messageOf } from '$lib/api/client';
import { listIncidents } from '$lib/api/incidents';
import type { Incident } from '$lib/api/types';
import { live } from '$lib/live/cluster.svelte';

export class IncidentList {
	/** Newest first; null until they are loaded. */
	all = $state.raw<Incident[] | null>(null);
	error = $state<string | null>(null);

	/** Loads the incidents, and reloads them whenever one changes. Call it in an effect. */
	follow(): () => void {
		void live.incidents;
		const request = new AbortController();
		listIncidents(request.signal).then(
			(found) => {
				this.all = found;
				this.error = null;
			},
			(reason: unknown) => {
				if (!request.signal.aborted) this.error = messageOf(reason);
			}
		);
		return () => request.abort();
	}
}

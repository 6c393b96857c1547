// The stored incidents. The stream starts with only the ongoing ones.

import { listIncidents } from '$lib/api/incidents';
import type { Incident } from '$lib/api/types';
import { live } from '$lib/live/cluster.svelte';
import { Resource } from '$lib/state/resource.svelte';

/** Loads the incidents, newest first, and again whenever one changes. */
export function followIncidents(): Resource<Incident[]> {
	const incidents = new Resource(listIncidents).follow();

	let known = live.incidents;
	$effect(() => {
		if (live.incidents !== known) void incidents.reload();
		known = live.incidents;
	});
	return incidents;
}

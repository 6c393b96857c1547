<script lang="ts">
	// Notifies the user of new incidents.
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import { incidentTitle } from './incidents';

	/** Incidents up to this one are known; null: the page has just been opened. */
	let known: number | null = null;

	$effect(() => {
		const newest = live.incidents[0]?.id ?? 0;
		const fresh = live.incidents.filter((one) => known !== null && one.id > known);
		if (live.cluster !== null) known = Math.max(known ?? 0, newest);
		for (const incident of fresh) {
			// All tabs see the incident; notifications with the same tag replace each other.
			new Notification(`${session.clusterName}: ${incidentTitle(incident)}`, {
				body: incident.cause,
				tag: `axon-incident-${live.cluster?.id}-${incident.id}`
			});
		}
	});
</script>

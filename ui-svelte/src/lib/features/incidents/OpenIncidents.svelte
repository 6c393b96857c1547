<script lang="ts">
	// The ongoing incidents, on the Overview.
	import { resolve } from '$app/paths';
	import { live } from '$lib/live/cluster.svelte';
	import IncidentRow from './IncidentRow.svelte';

	const SHOWN = 3;

	const open = $derived(live.ongoingIncidents);
</script>

{#if open.length > 0}
	<section class="overflow-hidden card" aria-labelledby="incidents">
		<div class="flex items-baseline gap-3 px-4 pt-3">
			<h2 id="incidents" class="font-medium">Incidents</h2>
			<a
				href={resolve('/events')}
				class="ml-auto min-h-6 text-xs font-medium text-accent hover:underline"
				>{open.length > SHOWN ? `${open.length - SHOWN} more` : 'All incidents'}</a
			>
		</div>
		<div class="divide-y divide-line">
			{#each open.slice(0, SHOWN) as incident (incident.id)}<IncidentRow {incident} />{/each}
		</div>
	</section>
{/if}

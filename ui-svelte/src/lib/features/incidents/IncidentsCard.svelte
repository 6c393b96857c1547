<script lang="ts">
	// The incidents on the Events page, ongoing ones first.
	import Card from '$lib/ui/Card.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import IncidentRow from './IncidentRow.svelte';
	import { followIncidents } from './list.svelte';

	const list = followIncidents();

	const ongoing = $derived(list.value?.filter(({ ended }) => ended === null) ?? []);
	const resolved = $derived(list.value?.filter(({ ended }) => ended !== null) ?? []);
</script>

<Card title="Incidents" sub={ongoing.length > 0 ? `${ongoing.length} ongoing` : undefined} flush>
	<div
		class="max-h-80 divide-y divide-line overflow-y-auto border-t border-line xl:max-h-[max(26rem,calc(100dvh-11rem-var(--banners)))]"
	>
		<Loaded resource={list} what="The incidents" class="m-4">
			{#each [...ongoing, ...resolved] as incident (incident.id)}
				<IncidentRow {incident} />
			{:else}
				<p class="p-4 text-sm text-ink-2">
					No incidents so far. Outages and other persistent problems will appear here.
				</p>
			{/each}
		</Loaded>
	</div>
</Card>

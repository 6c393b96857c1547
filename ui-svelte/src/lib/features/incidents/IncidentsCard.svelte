<script lang="ts">
	// The incidents on the Events page, ongoing ones first.
	import Card from '$lib/ui/Card.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import IncidentRow from './IncidentRow.svelte';
	import { IncidentList } from './list.svelte';

	const list = new IncidentList();
	$effect(() => list.follow());

	const ongoing = $derived(list.all?.filter(({ ended }) => ended === null) ?? []);
	const resolved = $derived(list.all?.filter(({ ended }) => ended !== null) ?? []);
</script>

<Card title="Incidents" sub={ongoing.length > 0 ? `${ongoing.length} ongoing` : undefined} flush>
	<div
		class="max-h-80 divide-y divide-line overflow-y-auto border-t border-line xl:max-h-[max(26rem,calc(100dvh-11rem-var(--banners)))]"
	>
		{#if list.error !== null}
			<p class="p-4 text-sm text-crit" role="alert">Could not load the incidents: {list.error}</p>
		{:else if list.all === null}
			<div class="p-4"><Skeleton class="h-5 w-full" /></div>
		{:else}
			{#each [...ongoing, ...resolved] as incident (incident.id)}
				<IncidentRow {incident} />
			{:else}
				<p class="p-4 text-sm text-ink-2">
					No incidents so far. Outages and other persistent problems will appear here.
				</p>
			{/each}
		{/if}
	</div>
</Card>

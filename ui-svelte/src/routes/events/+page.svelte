<script lang="ts">
	import Bell from '@lucide/svelte/icons/bell';
	import DownloadIcon from '@lucide/svelte/icons/download';
	import { page } from '$app/state';
	import { exportEvents } from '$lib/api/events';
	import type { Event } from '$lib/api/types';
	import EventsView from '$lib/features/events/EventsView.svelte';
	import { accepts, parseFilter, toQuery } from '$lib/features/events/filter';
	import AlertsDialog from '$lib/features/incidents/AlertsDialog.svelte';
	import IncidentsCard from '$lib/features/incidents/IncidentsCard.svelte';
	import { zoneName } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { Download } from '$lib/ui/download';
	import PageHeader from '$lib/ui/PageHeader.svelte';

	let alerts = $state(false);
	const download = new Download();

	async function matchingLines(): Promise<Blob> {
		const { q, ...filter } = toQuery(parseFilter(page.url.searchParams), clock.now);
		const lines = (await exportEvents(filter)).split('\n').filter(Boolean);
		const matching = lines.filter((line) => accepts({ q }, JSON.parse(line) as Event));
		return new Blob(matching.map((line) => `${line}\n`));
	}
</script>

<PageHeader title="Events">
	{#snippet sub()}Incidents and cluster activity. Times are in {zoneName()}.{/snippet}
	{#snippet actions()}
		<Button icon={Bell} onclick={() => (alerts = true)}>Alerts</Button>
		<Button
			icon={DownloadIcon}
			busy={download.busy}
			onclick={() => download.start('The event log', 'axon-events.jsonl', matchingLines)}
			>Export JSONL</Button
		>
	{/snippet}
</PageHeader>
<div class="grid items-start gap-4 xl:grid-cols-[minmax(23rem,1fr)_2fr]">
	<IncidentsCard />
	<div class="flex min-w-0 flex-col gap-4"><EventsView /></div>
</div>
{#if alerts}<AlertsDialog onclose={() => (alerts = false)} />{/if}

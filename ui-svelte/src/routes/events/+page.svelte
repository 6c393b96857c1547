<script lang="ts">
	import Bell from '@lucide/svelte/icons/bell';
	import Download from '@lucide/svelte/icons/download';
	import { page } from '$app/state';
	import { ApiError } from '$lib/api/client';
	import { exportEvents } from '$lib/api/events';
	import EventsView from '$lib/features/events/EventsView.svelte';
	import { parseFilter, toApi } from '$lib/features/events/filter';
	import AlertsDialog from '$lib/features/incidents/AlertsDialog.svelte';
	import IncidentsCard from '$lib/features/incidents/IncidentsCard.svelte';
	import { zoneName } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import { save } from '$lib/ui/save';
	import { toasts } from '$lib/ui/toasts.svelte';

	let alerts = $state(false);
	let exporting = $state(false);

	async function download() {
		exporting = true;
		try {
			const lines = await exportEvents(toApi(parseFilter(page.url.searchParams), clock.now));
			save(lines, 'axon-events.jsonl');
		} catch (error) {
			if (!(error instanceof ApiError)) throw error;
			toasts.add({ tone: 'crit', title: 'The events were not exported', text: error.message });
		} finally {
			exporting = false;
		}
	}
</script>

<PageHeader title="Events">
	{#snippet sub()}Incidents and cluster activity. Times are in {zoneName()}.{/snippet}
	{#snippet actions()}
		<Button icon={Bell} onclick={() => (alerts = true)}>Alerts</Button>
		<Button icon={Download} busy={exporting} onclick={download}>Export JSONL</Button>
	{/snippet}
</PageHeader>
<div class="grid items-start gap-4 xl:grid-cols-[minmax(23rem,1fr)_2fr]">
	<IncidentsCard />
	<div class="flex min-w-0 flex-col gap-4"><EventsView /></div>
</div>
{#if alerts}<AlertsDialog onclose={() => (alerts = false)} />{/if}

<script lang="ts">
	import Download from '@lucide/svelte/icons/download';
	import { page } from '$app/state';
	import { ApiError } from '$lib/api/client';
	import { exportEvents } from '$lib/api/events';
	import EventsView from '$lib/features/events/EventsView.svelte';
	import { parseFilter, toApi } from '$lib/features/events/filter';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import { save } from '$lib/ui/save';
	import { toasts } from '$lib/ui/toasts.svelte';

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
	{#snippet sub()}Changes in the cluster and requested actions{/snippet}
	{#snippet actions()}
		<Button icon={Download} busy={exporting} onclick={download}>Export JSONL</Button>
	{/snippet}
</PageHeader>
<EventsView />

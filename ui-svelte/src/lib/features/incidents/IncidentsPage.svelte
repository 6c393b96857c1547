<script lang="ts">
	import { messageOf } from '$lib/api/client';
	import { listIncidents } from '$lib/api/incidents';
	import type { Incident } from '$lib/api/types';
	import { zoneName } from '$lib/format/time';
	import { live } from '$lib/live/cluster.svelte';
	import { prefs } from '$lib/state/prefs.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import CircleCheck from '@lucide/svelte/icons/circle-check';
	import { toasts } from '$lib/ui/toasts.svelte';
	import IncidentRow from './IncidentRow.svelte';

	let stored = $state.raw<Incident[] | null>(null);
	let error = $state<string | null>(null);

	async function notifyHere(box: HTMLInputElement) {
		const on = box.checked;
		const denied = on && (await window.Notification?.requestPermission()) !== 'granted';
		if (denied) toasts.add({ tone: 'warn', title: 'Notifications are blocked in this browser' });
		box.checked = prefs.notifications = on && !denied;
	}

	// The stream has only the incidents that need attention.
	$effect(() => {
		void live.incidents;
		const ended = new AbortController();
		listIncidents(ended.signal).then(
			(found) => {
				stored = found;
				error = null;
			},
			(reason: unknown) => {
				if (!ended.signal.aborted) error = messageOf(reason);
			}
		);
		return () => ended.abort();
	});
</script>

<div class="space-y-4">
	<PageHeader title="Incidents">
		{#snippet sub()}What has needed attention, newest first. Times are in {zoneName()}.{/snippet}
		{#snippet actions()}
			<Checkbox
				label="Notify me in this browser"
				checked={prefs.notifications}
				onchange={(event) => void notifyHere(event.currentTarget)}
			/>
		{/snippet}
	</PageHeader>
	<section class="overflow-hidden card" aria-label="Incidents">
		{#if error !== null}
			<p class="p-4 text-sm text-crit" role="alert">The incidents could not be loaded: {error}</p>
		{:else if stored === null}
			<div class="space-y-3 p-4"><Skeleton class="h-5 w-full" /></div>
		{:else if stored.length === 0}
			<Empty icon={CircleCheck} title="No incidents" text="Outages and alerts appear here." />
		{:else}
			<div class="divide-y divide-line">
				{#each stored as incident (incident.id)}<IncidentRow {incident} />{/each}
			</div>
		{/if}
	</section>
</div>

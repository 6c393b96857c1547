<script lang="ts">
	// An incident: its time, causes, impact, timeline and next step.
	import { resolve } from '$app/paths';
	import { messageOf } from '$lib/api/client';
	import { listEvents } from '$lib/api/events';
	import { acknowledge } from '$lib/api/incidents';
	import type { Event, Incident } from '$lib/api/types';
	import EventRow from '$lib/features/events/EventRow.svelte';
	import { canOpenLog } from '$lib/features/logs/access';
	import { dateTime, moment } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import CircleCheck from '@lucide/svelte/icons/circle-check';
	import OctagonX from '@lucide/svelte/icons/octagon-x';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import { eventsAround, incidentEffect, incidentTitle, periodAround } from './incidents';

	let { incident }: { incident: Incident } = $props();

	const EVENTS_MAX = 50;

	let busy = $state(false);
	/** The events of that time, oldest first; null: not loaded. */
	let events = $state.raw<Event[] | null>(null);
	let failed = $state(false);
	let changes = $state(false);

	const LINK = 'inline-flex min-h-6 items-center text-accent hover:underline';
	const period = $derived(periodAround(incident, clock.now));
	/** The nodes whose logs tell about it. */
	const logged = $derived(
		live.nodes.filter(canOpenLog).filter(({ id }) => incident.node === null || incident.node === id)
	);
	const resolved = $derived(incident.ended !== null);
	const Mark = $derived(
		resolved ? CircleCheck : incident.severity === 'error' ? OctagonX : TriangleAlert
	);
	const tone = $derived(
		resolved ? 'text-ink-3' : incident.severity === 'error' ? 'text-crit' : 'text-warn'
	);

	async function confirm() {
		busy = true;
		try {
			// The stream returns the change.
			await acknowledge(incident.id);
		} catch (error) {
			toasts.add({ tone: 'crit', title: 'Not acknowledged', text: messageOf(error) });
		} finally {
			busy = false;
		}
	}

	async function load() {
		failed = false;
		try {
			const found = await listEvents({ ...eventsAround(incident), limit: EVENTS_MAX });
			events = found.events.reverse();
		} catch {
			failed = true;
		}
	}
</script>

<article class="flex flex-wrap items-start gap-x-3 gap-y-1 px-4 py-3" data-incident={incident.id}>
	<Mark class="mt-0.5 size-4 shrink-0 {tone}" aria-hidden="true" />
	<div class="min-w-0 flex-1 basis-56 text-sm">
		<h3 class="font-medium">
			{incidentTitle(incident)}
			<span class="font-normal text-ink-2">
				{resolved ? 'at' : 'since'}
				<time
					class="num"
					datetime={new Date(incident.started).toISOString()}
					title={dateTime(incident.started)}>{moment(incident.started, clock.now)}</time
				>, {incidentEffect(incident, clock.now)}
			</span>
		</h3>
		<p class="mt-0.5 break-words text-ink-2">{incident.causes.join('. ')}.</p>
		{#if incident.next_step && incident.acknowledged_by === null}
			<p class="mt-0.5 break-words"><span class="text-ink-3">Next:</span> {incident.next_step}.</p>
		{/if}
		{#if incident.acknowledged_by !== null}
			<p class="mt-0.5 text-xs text-ink-3">Acknowledged by {incident.acknowledged_by}</p>
		{/if}
		<div class="mt-1 flex flex-wrap items-center gap-x-4 text-xs">
			<a class={LINK} href={resolve(`/metrics?from=${period.from}&to=${period.to}`)}>Charts</a>
			{#each logged as { id } (id)}
				<a class={LINK} href={resolve(`/nodes/${id}/logs?since=${period.from}&until=${period.to}`)}
					>Log of {id}</a
				>
			{/each}
			{#if session.may('read', ALL_KEYS)}
				<button type="button" class={LINK} onclick={() => (changes = true)}>Changed keys</button>
			{/if}
		</div>
		<details ontoggle={(event) => event.currentTarget.open && void load()}>
			<summary class="min-h-6 cursor-pointer text-xs text-accent hover:underline">Timeline</summary>
			{#if failed}
				<p class="text-xs text-crit">The events could not be loaded.</p>
			{:else if events !== null}
				<ol class="-mx-2">
					{#each events as event (event.id)}<li><EventRow {event} /></li>{/each}
				</ol>
				{#if events.length === EVENTS_MAX}
					<a class="text-xs text-accent underline" href={resolve('/events')}>All events</a>
				{/if}
			{/if}
		</details>
	</div>
	{#if incident.acknowledged_by === null && session.may('operator')}
		<Button size="sm" class="ml-7" {busy} onclick={() => void confirm()}>Acknowledge</Button>
	{/if}
</article>
{#if changes}
	{#await import('./IncidentChanges.svelte') then { default: IncidentChanges }}
		<IncidentChanges {period} onclose={() => (changes = false)} />
	{/await}
{/if}

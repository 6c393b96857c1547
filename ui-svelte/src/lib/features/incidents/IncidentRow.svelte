<script lang="ts">
	// An incident: its time, cause, impact and next step.
	import { resolve } from '$app/paths';
	import type { Incident } from '$lib/api/types';
	import { canOpenLog } from '$lib/features/logs/access';
	import { sentence } from '$lib/format/sentence';
	import { dateTime, moment } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import CircleCheck from '@lucide/svelte/icons/circle-check';
	import OctagonX from '@lucide/svelte/icons/octagon-x';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import { eventsAround, incidentEffect, incidentTitle, periodAround } from './incidents';
	import Remedy from './Remedy.svelte';

	let { incident }: { incident: Incident } = $props();

	let changes = $state(false);

	const LINK = 'inline-flex min-h-6 items-center text-accent hover:underline';
	const period = $derived(periodAround(incident, clock.now));
	/** The nodes whose logs are relevant. */
	const logged = $derived(
		live.nodes.filter(canOpenLog).filter(({ id }) => incident.node === null || incident.node === id)
	);
	const names = $derived(live.nodes.map(({ id }) => id));
	const resolved = $derived(incident.ended !== null);
	const Mark = $derived(
		resolved ? CircleCheck : incident.severity === 'error' ? OctagonX : TriangleAlert
	);
	const tone = $derived(
		resolved ? 'text-ink-3' : incident.severity === 'error' ? 'text-crit' : 'text-warn'
	);
</script>

<article class="flex items-start gap-3 px-4 py-3" data-incident={incident.id}>
	<Mark class="mt-0.5 size-4 shrink-0 {tone}" aria-hidden="true" />
	<div class="min-w-0 flex-1 text-sm">
		<div class="flex items-baseline justify-between gap-3">
			<h3 class="font-medium">{incidentTitle(incident)}</h3>
			<time
				class="shrink-0 num text-xs text-ink-3"
				datetime={new Date(incident.started).toISOString()}
				title={dateTime(incident.started)}>{moment(incident.started, clock.now)}</time
			>
		</div>
		<p class="text-xs {tone}">{incidentEffect(incident, clock.now)}</p>
		<p class="mt-1.5 break-words">{sentence(incident.cause, names)}.</p>
		{#if incident.next_step}<Remedy text={incident.next_step} />{/if}
		<div class="mt-1 flex flex-wrap items-center gap-x-4 text-xs">
			<a class={LINK} href={resolve(`/events?${eventsAround(incident)}`)}>Timeline</a>
			<a class={LINK} href={resolve(`/metrics?from=${period.from}&to=${period.to}`)}>Charts</a>
			{#each logged as { id } (id)}
				<a class={LINK} href={resolve(`/nodes/${id}/logs?since=${period.from}&until=${period.to}`)}
					>{id} log</a
				>
			{/each}
			{#if session.may('read', ALL_KEYS)}
				<button type="button" class={LINK} onclick={() => (changes = true)}>Changed keys</button>
			{/if}
		</div>
	</div>
</article>
{#if changes}
	{#await import('./IncidentChanges.svelte') then { default: IncidentChanges }}
		<IncidentChanges {period} onclose={() => (changes = false)} />
	{/await}
{/if}

<script lang="ts">
	// All fields of an event, with links to related pages.
	import { resolve } from '$app/paths';
	import type { Event } from '$lib/api/types';
	import { canOpenLog } from '$lib/features/logs/access';
	import { dateTime } from '$lib/format/time';
	import { live } from '$lib/live/cluster.svelte';
	import Age from '$lib/ui/Age.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import Pill from '$lib/ui/Pill.svelte';
	import ExitDetails from './ExitDetails.svelte';
	import { filterParams, NO_FILTER } from './filter';
	import {
		actorText,
		eventText,
		eventTone,
		kindIcon,
		kindLabel,
		operationOf,
		severityLabel
	} from './kinds';

	let { event }: { event: Event } = $props();

	const id = $props.id();
	/** The time before and after the event that "Events around this time" includes. */
	const AROUND_MS = 30_000;

	const operation = $derived(operationOf(event, live.operations));
	const known = $derived(event.node !== null && live.node(event.node) !== undefined);
	const around = $derived(
		filterParams({ ...NO_FILTER, since: event.t - AROUND_MS, until: event.t + AROUND_MS })
	);
	const alike = $derived(filterParams({ ...NO_FILTER, kinds: [event.kind] }));
	const link = 'font-medium text-accent hover:underline';
</script>

<p class="text-base font-medium break-words">{eventText(event)}</p>
<dl class="mt-4 grid grid-cols-[6rem_1fr] gap-x-3 gap-y-2.5 text-sm [&_dt]:text-ink-3">
	<dt>Kind</dt>
	<dd>
		<Pill tone={eventTone(event.kind, event.severity)} icon={kindIcon(event.kind)}
			>{kindLabel(event.kind)}</Pill
		>
	</dd>
	<dt>Severity</dt>
	<dd>{severityLabel[event.severity]}</dd>
	<dt>Time</dt>
	<dd>
		<span class="num">{dateTime(event.t)}</span>
		<span class="text-ink-3">(<Age at={event.t} /> ago)</span>
	</dd>
	{#if event.node}
		<dt>Node</dt>
		<dd class="flex flex-wrap gap-x-4 gap-y-1">
			{#if known}
				<a class="num {link}" href={resolve('/nodes/[id]', { id: event.node })}>{event.node}</a>
				{#if canOpenLog(live.node(event.node))}
					<a class={link} href={resolve('/nodes/[id]/logs', { id: event.node })}>Logs</a>
				{/if}
			{:else}
				<span class="num">{event.node}</span>
				<span class="text-ink-3">removed</span>
			{/if}
		</dd>
	{/if}
	<dt>Actor</dt>
	<dd>{actorText(event)}</dd>
	{#if event.term !== null}
		<dt>Term</dt>
		<dd class="num">{event.term}</dd>
	{/if}
	{#if operation}
		<dt>Operation</dt>
		<dd>
			<a class={link} href={resolve('/operations/[id]', { id: String(operation.id) })}
				>Operation {operation.id}</a
			>
		</dd>
	{/if}
	<dt>ID</dt>
	<dd class="num">{event.id}</dd>
</dl>

{#if event.exit}
	<section class="mt-5" aria-labelledby="{id}-exit">
		<h3 id="{id}-exit" class="mb-2 text-sm font-medium">Process exit</h3>
		<ExitDetails exit={event.exit} />
	</section>
{/if}

<nav class="mt-5 flex flex-wrap gap-x-4 gap-y-2 border-t border-line pt-4" aria-label="Related">
	<a class={link} href={resolve(`/events?${around}`)}>Events around this time</a>
	<a class={link} href={resolve(`/events?${alike}`)}>All events of this kind</a>
	<span class="ml-auto inline-flex items-center gap-1 text-ink-3">
		JSON <Copy text={JSON.stringify(event)} label="Copy as JSON" />
	</span>
</nav>

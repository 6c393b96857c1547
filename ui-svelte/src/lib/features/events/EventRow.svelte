<script lang="ts">
	// An event on two lines: a link to its details, or a button if the page shows them itself.
	import { resolve } from '$app/paths';
	import type { Event } from '$lib/api/types';
	import { clockTime, dateTime, day } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import EventIcon from './EventIcon.svelte';
	import { actorText, eventText, kindLabel, lacksActor, severityLabel } from './kinds';

	interface Props {
		event: Event;
		/** Opens the details on this page; without it the row links to the Events page. */
		onselect?: (event: Event) => void;
		selected?: boolean;
		/** Whether to show the node; not where all events are of one node. */
		node?: boolean;
	}
	let { event, onselect, selected = false, node = true }: Props = $props();

	const href = $derived(resolve(`/events?event=${event.id}`));
	const today = $derived(day(event.t) === day(clock.now));
	const shape =
		'flex w-full min-w-0 items-center gap-3 rounded-ctl px-2 py-1.5 text-left hover:bg-hover';
</script>

{#snippet content()}
	<EventIcon kind={event.kind} severity={event.severity} />
	<span class="min-w-0 flex-1">
		<span class="block truncate text-sm leading-4 font-medium text-ink">{eventText(event)}</span>
		<span class="block truncate text-xs text-ink-3">
			{#if event.severity !== 'info'}
				<span class="font-medium {event.severity === 'error' ? 'text-crit' : 'text-warn'}"
					>{severityLabel[event.severity]}</span
				> ·
			{/if}
			{kindLabel(event.kind)}
			{#if node && event.node}· <span class="num">{event.node}</span>{/if}
			{#if lacksActor(event)}· by {actorText(event)}{/if}
		</span>
	</span>
	<time
		class="shrink-0 num text-xs text-ink-3"
		datetime={new Date(event.t).toISOString()}
		title={dateTime(event.t)}>{today ? clockTime(event.t) : dateTime(event.t)}</time
	>
{/snippet}

{#if onselect}
	<button
		type="button"
		class="{shape} {selected ? 'bg-accent-soft' : ''}"
		aria-haspopup="dialog"
		tabindex="-1"
		onclick={() => onselect(event)}>{@render content()}</button
	>
{:else}
	<a {href} class={shape}>{@render content()}</a>
{/if}

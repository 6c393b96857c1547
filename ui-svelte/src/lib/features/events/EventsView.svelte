<script lang="ts">
	// The list of events. The filter is in the URL, new events are added at the top, and
	// scrolling loads older ones.
	import ArrowUp from '@lucide/svelte/icons/arrow-up';
	import ListTree from '@lucide/svelte/icons/list-tree';
	import Search from '@lucide/svelte/icons/search';
	import SlidersHorizontal from '@lucide/svelte/icons/sliders-horizontal';
	import { onDestroy, untrack } from 'svelte';
	import { goto } from '$app/navigation';
	import { page } from '$app/state';
	import { messageOf } from '$lib/api/client';
	import { listEvents } from '$lib/api/events';
	import type { Event } from '$lib/api/types';
	import { count, plural } from '$lib/format/count';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Sheet from '$lib/ui/Sheet.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import VirtualList from '$lib/ui/VirtualList.svelte';
	import EventDetails from './EventDetails.svelte';
	import EventFilters from './EventFilters.svelte';
	import EventRow from './EventRow.svelte';
	import { Feed } from './feed.svelte';
	import {
		conditions,
		filterParams,
		NO_FILTER,
		parseFilter,
		sameFilter,
		toQuery,
		type Filter
	} from './filter';

	const ROW = 48;
	/** Beyond this scroll position new events are held back, so that the visible rows do not move. */
	const TOP_PX = ROW / 2;

	const params = $derived(page.url.searchParams);
	let before: Filter = NO_FILTER;
	const filter = $derived.by(() => {
		const next = parseFilter(params);
		// The URL also has the open event; opening one must not reload the list.
		return (before = sameFilter(before, next) ? before : next);
	});

	let feed = $state.raw<Feed>();
	$effect(() => {
		const next = new Feed(
			toQuery(
				filter,
				untrack(() => clock.now)
			)
		);
		feed = next;
		return () => next.close();
	});

	session.onRenewal(() => void feed?.reload());

	let scrolled = $state(false);
	$effect(() => {
		const [events, hold] = [live.events, scrolled];
		const state = feed?.state;
		if (state !== undefined) untrack(() => feed?.offer(events, hold));
	});
	$effect(() => {
		if (!scrolled) untrack(() => feed?.release());
	});

	function show(next: Filter, event: number | null, replaceState: boolean) {
		const query = filterParams(next);
		if (event !== null) query.set('event', String(event));
		const address = query.size > 0 ? `?${query}` : page.url.pathname;
		void goto(address, { replaceState, keepFocus: true, noScroll: true });
	}
	const change = (part: Partial<Filter>) => show({ ...filter, ...part }, null, true);
	const select = (event: Event) => show(filter, event.id, false);

	// The search starts when typing pauses.
	let typed: ReturnType<typeof setTimeout> | undefined;
	function search(q: string) {
		clearTimeout(typed);
		typed = setTimeout(() => change({ q }), 250);
	}
	$effect(() => () => clearTimeout(typed));

	const wanted = $derived(Number(params.get('event')) || null);
	let opened = $state.raw<Event | null>(null);
	/** Why the event is not shown. */
	let missing = $state<string | null>(null);
	$effect(() => {
		const id = wanted;
		missing = null;
		opened = null;
		if (id === null) return;
		const listed = untrack(() => feed?.events.find((event) => event.id === id));
		if (listed) {
			opened = listed;
			return;
		}
		const request = new AbortController();
		listEvents({ before: id + 1, limit: 1 }, request.signal)
			.then(({ events }) => {
				opened = events.find((event) => event.id === id) ?? null;
				missing = `Event ${id} was not found. Only the most recent 4 MiB of events are kept.`;
			})
			.catch((error: unknown) => {
				if (!request.signal.aborted) missing = `The event could not be loaded. ${messageOf(error)}`;
			});
		return () => request.abort();
	});

	// The sheet reports its closing after the page was left.
	let left = false;
	onDestroy(() => (left = true));

	let list = $state<VirtualList<Event>>();
	let active = $state<number | null>(null);
	let filtering = $state(false);

	shortcut('j', 'Next event', () => list?.focusRow((active ?? -1) + 1));
	shortcut('k', 'Previous event', () => list?.focusRow((active ?? 1) - 1));

	const set = $derived(conditions(filter));
	const filtered = $derived(set > 0 || filter.q !== '');
	const failed = $derived(feed?.state === 'failed' ? (feed.error?.message ?? '') : null);
</script>

<div class="flex flex-wrap items-center gap-2" role="search" aria-label="Filter events">
	<Input
		type="search"
		icon={Search}
		placeholder="Search events"
		aria-label="Search events"
		aria-keyshortcuts="/"
		value={filter.q}
		oninput={(event) => search(event.currentTarget.value)}
		class="min-w-40 flex-1 sm:max-w-72"
	/>
	<div class="contents max-sm:hidden">
		<EventFilters {filter} onchange={change} />
	</div>
	<Button class="sm:hidden" icon={SlidersHorizontal} onclick={() => (filtering = true)}>
		Filters{set > 0 ? ` (${set})` : ''}
	</Button>
	{#if filtered}
		<Button
			variant="ghost"
			onclick={() => {
				clearTimeout(typed);
				change(NO_FILTER);
			}}>Clear</Button
		>
	{/if}
</div>

{#if failed !== null}
	<Banner tone="warn" title="The events could not be loaded" role="alert" inline>
		{failed}
		{#snippet actions()}
			<Button size="sm" onclick={() => feed?.retry()}>Try again</Button>
		{/snippet}
	</Banner>
{/if}

<Card flush class="relative">
	<div
		class="h-[max(22rem,calc(100dvh-21rem-var(--banners)))] lg:h-[max(24rem,calc(100dvh-13rem-var(--banners)))]"
		onscrollcapture={(event) => {
			if (event.target instanceof Element) scrolled = event.target.scrollTop > TOP_PX;
		}}
	>
		{#if !feed || feed.state === 'loading'}
			<div class="space-y-4 p-4" aria-busy="true">
				{#each { length: 8 }, index (index)}
					<div class="flex items-center gap-3">
						<Skeleton class="size-7" />
						<Skeleton class="h-4 flex-1" />
						<Skeleton class="h-4 w-16" />
					</div>
				{/each}
			</div>
		{:else if feed.events.length === 0 && failed === null}
			<Empty
				icon={ListTree}
				title={filtered ? 'No matching events' : 'No events yet'}
				text={filtered
					? 'Try changing the filters. New events that match will appear here.'
					: 'Cluster changes and operator actions will appear here.'}
			/>
		{:else}
			<VirtualList
				bind:this={list}
				bind:active
				items={feed.events}
				rowHeight={ROW}
				key={(event) => event.id}
				label="Events"
				onEndReached={() => feed?.older()}
				onopen={select}
			>
				{#snippet row(event)}
					<div class="flex h-full items-center border-b border-line px-2">
						<EventRow {event} onselect={select} />
					</div>
				{/snippet}
			</VirtualList>
		{/if}
	</div>
	{#if feed && feed.waiting.length > 0}
		<div class="absolute inset-x-0 top-3 grid place-items-center">
			<Button
				variant="primary"
				size="sm"
				icon={ArrowUp}
				class="rounded-full"
				onclick={() => {
					feed?.release();
					list?.scrollTo(0, 'start');
				}}>{count(feed.waiting.length)} new</Button
			>
		</div>
	{/if}
	<div
		class="flex flex-wrap justify-between gap-x-4 border-t border-line px-4 py-2 text-xs text-ink-3"
	>
		{#if feed && feed.state !== 'loading'}
			<span
				>{plural(feed.events.length, 'event')}{feed.more ? ', scroll down to load more' : ''}</span
			>
		{/if}
	</div>
</Card>

<Sheet bind:open={filtering} title="Filters">
	<EventFilters {filter} onchange={change} stacked />
	{#snippet footer()}
		<Button variant="primary" onclick={() => (filtering = false)}>Show events</Button>
	{/snippet}
</Sheet>

<Sheet
	open={wanted !== null}
	title="Event {wanted ?? ''}"
	onclose={() => {
		if (!left && wanted !== null) show(filter, null, true);
	}}
>
	{#if opened}
		<EventDetails event={opened} />
	{:else if missing}
		<p class="text-ink-2">{missing}</p>
	{:else}
		<Skeleton class="h-24 w-full" />
	{/if}
</Sheet>

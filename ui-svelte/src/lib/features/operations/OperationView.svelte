<script lang="ts">
	import { actorText } from '$lib/features/events/kinds';
	// An operation, from the live stream or else from the API. Operation numbers restart at 1 with the
	// launcher. If the launcher no longer knows the operation, its last known state stays, with a note.
	import ListChecks from '@lucide/svelte/icons/list-checks';
	import { resolve } from '$app/paths';
	import { ApiError } from '$lib/api/client';
	import { operation as fetchOperation } from '$lib/api/nodes';
	import EventRow from '$lib/features/events/EventRow.svelte';
	import { Feed } from '$lib/features/events/feed.svelte';
	import { filterParams, NO_FILTER } from '$lib/features/events/filter';
	import { duration } from '$lib/format/duration';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import { session } from '$lib/state/session.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import { untrack } from 'svelte';
	import CancelOperation from './CancelOperation.svelte';
	import { FollowedOperation } from './followed.svelte';
	import OperationSteps from './OperationSteps.svelte';
	import ProgressMark from './ProgressMark.svelte';
	import { operationMs, operationTitle, stepsDone } from './labels';

	/** The number of the operation, from the URL. */
	let { id }: { id: string } = $props();

	/** The margins around the operation within which events are shown: they may be recorded slightly late. */
	const BEFORE_MS = 1_000;
	const AFTER_MS = 3_000;
	const EVENTS_MAX = 50;

	const current = $derived(live.operations.find((operation) => String(operation.id) === id));
	let followed = $state.raw<FollowedOperation | null>(null);
	const seen = $derived(followed?.operation ?? null);

	/** The stream has the running and the latest operations; older ones are loaded from the API. */
	const isOlder = $derived(!current && followed === null && live.cluster !== null);
	const older = new Resource(async () => {
		const number = Number(id);
		if (!isOlder) return null;
		if (!Number.isSafeInteger(number) || number < 1) return 'unknown';

		return fetchOperation(number).catch((error: unknown) => {
			if (error instanceof ApiError && error.status === 404) return 'unknown' as const;
			throw error;
		});
	}).follow();

	$effect(() => {
		const found = current ?? older.value;
		if (followed === null && found && found !== 'unknown') followed = new FollowedOperation(found);
	});

	const lost = $derived(followed?.isLost ?? false);
	const mentions = $derived(filterParams({ ...NO_FILTER, q: `operation ${id}` }));

	let feed = $state.raw<Feed>();
	const span = $derived(
		seen && {
			node: seen.node ?? undefined,
			since: seen.started - BEFORE_MS,
			until: seen.ended === null ? undefined : seen.ended + AFTER_MS
		}
	);
	const spanKey = $derived(JSON.stringify(span));
	$effect(() => {
		void spanKey;
		const filter = untrack(() => span);
		if (!filter) return;
		const next = new Feed(filter);
		feed = next;
		return () => next.close();
	});
	$effect(() => {
		const events = live.events;
		if (feed?.state === 'ready') untrack(() => feed?.offer(events, false));
	});
	const events = $derived(feed?.events.slice(0, EVENTS_MAX) ?? []);
</script>

{#if seen}
	{@const operation = seen}
	<PageHeader title={operationTitle(operation)}>
		{#snippet sub()}
			<span class="flex flex-wrap items-center gap-x-3 gap-y-1">
				{#if lost}
					<span class="font-medium text-ink-3">Outcome unknown</span>
				{:else}
					<ProgressMark state={operation.state} label />
				{/if}
				<span>Operation <span class="num">{operation.id}</span> by {actorText(operation)}</span>
				{#if operation.node && live.node(operation.node)}
					<a
						class="font-medium text-accent hover:underline"
						href={resolve('/nodes/[id]', { id: operation.node })}
						>Go to <span class="num">{operation.node}</span></a
					>
				{/if}
			</span>
		{/snippet}
		{#snippet actions()}
			{#if !lost && session.may('operator')}<CancelOperation {operation} />{/if}
			<Button href={resolve('/operations')}>All operations</Button>
		{/snippet}
	</PageHeader>
	{#if lost}
		<Banner tone="warn" title="The launcher was restarted" role="status" inline>
			Operations are not resumed after a restart. This page shows the last known state, so check the
			node to see the outcome.
		</Banner>
	{/if}
	<div class="grid items-start gap-4 lg:grid-cols-[minmax(0,7fr)_minmax(0,5fr)]">
		<Card title="Steps" sub="{stepsDone(operation)} of {operation.steps.length} done">
			<OperationSteps {operation} isLost={lost} />
			<dl
				class="mt-4 grid grid-cols-3 gap-3 border-t border-line pt-3 text-xs [&_dd]:mt-0.5 [&_dd]:text-sm [&_dt]:text-ink-3"
			>
				<div>
					<dt>Started</dt>
					<dd class="num">{dateTime(operation.started)}</dd>
				</div>
				<div>
					<dt>Ended</dt>
					<dd class="num">
						{operation.ended === null ? (lost ? 'unknown' : '–') : dateTime(operation.ended)}
					</dd>
				</div>
				<div>
					<dt>Duration</dt>
					<dd class="num">
						{lost ? 'unknown' : duration(operationMs(operation, clock.now))}
					</dd>
				</div>
			</dl>
		</Card>
		<Card title="Events during the operation" sub={operation.node ? `of ${operation.node}` : ''}>
			{#if events.length > 0}
				<div class="-mx-2">
					{#each events as event (event.id)}<EventRow
							{event}
							node={operation.node === null}
						/>{/each}
				</div>
			{:else if feed?.state === 'failed'}
				<p class="text-sm text-ink-3">The events could not be loaded: {feed.error?.message}</p>
			{:else if feed?.state === 'ready'}
				<p class="text-sm text-ink-3">No events.</p>
			{:else}
				<Skeleton class="h-10 w-full" />
			{/if}
		</Card>
	</div>
{:else if older.value === 'unknown'}
	<PageHeader title="Operation {id}" />
	<Card>
		<Empty
			icon={ListChecks}
			title="Operation {id} was not found"
			text="The launcher keeps all running operations and the 200 most recent ones. IDs restart at 1 when the launcher restarts. Earlier operations remain in the event log."
		>
			<Button variant="primary" href={resolve('/operations')}>All operations</Button>
			<Button href={resolve(`/events?${mentions}`)}>Related events</Button>
		</Empty>
	</Card>
{:else}
	<PageHeader title="Operation {id}" />
	<Card>
		{#if older.error === null}<Skeleton class="h-32 w-full" />{:else}
			<Loaded resource={older} what="The operation" />
		{/if}
	</Card>
{/if}

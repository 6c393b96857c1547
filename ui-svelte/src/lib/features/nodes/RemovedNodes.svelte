<!-- The removed nodes, derived from the events. -->
<script lang="ts">
	import { listEvents } from '$lib/api/events';
	import { messageOf } from '$lib/api/client';
	import type { Event } from '$lib/api/types';
	import { ago } from '$lib/format/duration';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { REMOVAL_KINDS, removedNodes } from './removed';

	/** The most events to load here; the Events page has all of them. */
	const LIMIT = 200;

	let stored = $state.raw<readonly Event[]>([]);
	let error = $state<string | null>(null);
	let tries = $state(0);

	$effect(() => {
		void tries;
		const request = new AbortController();
		listEvents({ kinds: REMOVAL_KINDS, limit: LIMIT }, request.signal).then(
			(page) => {
				stored = page.events;
				error = null;
			},
			(reason: unknown) => {
				if (request.signal.aborted) return;
				error = messageOf(reason);
			}
		);
		return () => request.abort();
	});

	const removed = $derived(
		removedNodes(
			[...live.events, ...stored],
			live.nodes.map((node) => node.id)
		)
	);
</script>

{#if error}
	<p class="flex items-center gap-3 text-sm text-ink-2">
		The removed nodes could not be loaded: {error}
		<Button size="sm" onclick={() => (tries += 1)}>Retry</Button>
	</p>
{:else if removed.length > 0}
	<details class="card px-4 py-3 text-sm">
		<summary class="cursor-pointer font-medium">
			Removed <span class="num font-normal text-ink-3">{removed.length}</span>
		</summary>
		<ul class="mt-2.5 divide-y divide-line" aria-label="Removed nodes">
			{#each removed as node (node.name)}
				<li class="flex flex-wrap items-baseline gap-x-3 gap-y-0.5 py-2" data-removed={node.name}>
					<span class="num font-medium text-ink-2">{node.name}</span>
					<span class="min-w-0 flex-1 text-ink-3">{node.text}</span>
					<time
						class="num text-xs text-ink-3"
						datetime={new Date(node.at).toISOString()}
						title={dateTime(node.at)}>{ago(clock.now - node.at)}</time
					>
				</li>
			{/each}
		</ul>
	</details>
{/if}

<!-- Replaces the page of a node that does not exist. Says if it was removed, and links to other pages. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import { listEvents } from '$lib/api/events';
	import type { Event } from '$lib/api/types';
	import { ago } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import LogOut from '@lucide/svelte/icons/log-out';
	import SearchX from '@lucide/svelte/icons/search-x';

	/** A node is first removed from the membership, and then its data is deleted. */
	const REMOVAL_KINDS = ['removed', 'decommissioned'];

	let { name }: { name: string } = $props();

	let stored = $state.raw<readonly Event[]>([]);

	$effect(() => {
		const request = new AbortController();
		listEvents({ kinds: REMOVAL_KINDS, node: name, limit: 10 }, request.signal).then(
			(page) => (stored = page.events),
			// Without the events the page only says that the node does not exist.
			() => {}
		);
		return () => request.abort();
	});

	const removed = $derived(
		[...live.events, ...stored].find(
			({ kind, node }) => node === name && REMOVAL_KINDS.includes(kind)
		)
	);
</script>

<PageHeader title={removed ? `${name} was removed` : 'Node not found'} windowTitle={name} />
<div class="card">
	<Empty
		icon={removed ? LogOut : SearchX}
		title={removed ? removed.text : `The cluster has no node named ${name}`}
		text={removed
			? `The node was removed ${ago(clock.now - removed.t)}. Its events are still available.`
			: undefined}
	>
		{#if removed}
			<Button href={resolve(`/events?node=${encodeURIComponent(name)}`)}>Show events</Button>
		{/if}
		<Button variant="primary" href={resolve('/#nodes')}>All nodes</Button>
	</Empty>
</div>

<script lang="ts">
	import { resolve } from '$app/paths';
	import { page } from '$app/state';
	import { canOpenLog } from '$lib/features/logs/access';
	import NodeHeader from '$lib/features/nodes/NodeHeader.svelte';
	import NoSuchNode from '$lib/features/nodes/NoSuchNode.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import Tabs from '$lib/ui/Tabs.svelte';
	import type { Snippet } from 'svelte';

	let { children }: { children: Snippet } = $props();

	const id = $derived(page.params.id ?? '');
	const node = $derived(live.node(id));
	const tabs = $derived([
		{ href: resolve(`/nodes/${id}`), label: 'Summary' },
		{ href: resolve(`/nodes/${id}/logs`), label: 'Logs' }
	]);
</script>

{#if node}
	<NodeHeader {node} />
	{#if canOpenLog(node)}<Tabs label="Node {id}" {tabs} />{/if}
	{@render children()}
{:else if live.cluster}
	{#key id}<NoSuchNode name={id} />{/key}
{:else}
	<div class="space-y-4" role="status" aria-label="Loading {id}">
		<Skeleton class="h-8 w-48" />
		<Skeleton class="h-9 w-full" />
		<Skeleton class="h-56 w-full" />
	</div>
{/if}

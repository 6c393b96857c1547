<script lang="ts">
	// The number of keys in the list, its revision, and for a local read the node that served it.
	import { count } from '$lib/format/count';
	import type { KeyList } from './list.svelte';

	type Props = { list: KeyList; onrefresh: () => void };

	let { list, onrefresh }: Props = $props();

	const moved = $derived(
		list.source !== null && list.newest !== null && list.newest > list.source.revision
			? list.newest
			: null
	);
</script>

{#if !list.permitted}
	Your roles allow only some of these keys
{:else if list.total.state === 'known'}
	<span class="num">{count(list.total.count)}</span>
	{list.total.count === 1 ? 'key' : 'keys'}
	{list.prefix.length > 0 ? 'with this prefix' : ''}
{:else if list.total.state === 'counting'}
	Counting keys
{:else}
	Number of keys unknown
{/if}
{#if list.source !== null}
	· read at revision <span class="num">{count(list.source.revision)}</span>
	{#if list.read === 'local'}
		<span class="text-warn"
			>· local read from <span class="num">{list.source.servedBy ?? 'an unknown node'}</span>,
			applied index <span class="num">{count(list.source.appliedIndex)}</span></span
		>{/if}
	{#if moved !== null}
		<span class="text-ink-3">· latest is <span class="num">{count(moved)}</span></span>
		<button type="button" class="font-medium text-accent underline" onclick={onrefresh}
			>Refresh</button
		>
	{/if}
{:else if list.loading}
	· loading…
{:else if list.permitted}
	· not loaded
{/if}

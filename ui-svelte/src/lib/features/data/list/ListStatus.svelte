<script lang="ts">
	// The number of keys in the list, its revision, and for a local read the node that served it.
	import { count } from '$lib/format/count';
	import type { KeyList } from './list.svelte';

	let { list }: { list: KeyList } = $props();
</script>

<!-- The text changes with the store. If it could wrap, the list below would move. -->
<p class="truncate">
	{#if !list.permitted}
		Your roles only allow access to some keys
	{:else if list.source === null}
		{list.loading ? 'Loading…' : 'The keys could not be loaded'}
	{:else}
		{#if list.total.state === 'known'}
			<span class="num">{count(list.total.count)}</span>
			{list.total.count === 1 ? 'key' : 'keys'}
		{:else}
			Keys
		{/if}
		at revision <span class="num">{count(list.source.revision)}</span>
	{/if}
</p>
{#if list.read === 'local' && list.source !== null}
	<p class="truncate text-warn">
		Local read from <span class="num">{list.source.servedBy ?? 'an unknown node'}</span>, applied
		index <span class="num">{count(list.source.appliedIndex)}</span>
	</p>
{/if}

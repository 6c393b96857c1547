<script lang="ts">
	import { shorten } from '$lib/format/name';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import ClusterName from './ClusterName.svelte';

	const id = $derived(session.me?.cluster.id);
</script>

<div
	class="flex min-h-9.5 items-center gap-2 rounded-ctl border border-line bg-surface py-1 pr-1 pl-2.5"
>
	<ClusterName />
	{#if id}<Copy text={id} label="Copy cluster ID" />{/if}
</div>
{#if live.servedBy}
	<p class="mt-1.5 truncate px-2.5 text-2xs text-ink-3">
		As seen from <span class="num" title={live.servedBy}>{shorten(live.servedBy, 16)}</span>
	</p>
{/if}

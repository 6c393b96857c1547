<script lang="ts">
	import { live } from '$lib/live/cluster.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import { healthMark, shortId } from './health';

	const mark = $derived(healthMark(live.cluster));
</script>

<div
	class="flex items-center gap-2 rounded-ctl border border-line bg-surface py-1 pr-1 pl-2.5 text-sm"
>
	<span class="mark size-2 shrink-0 rounded-full {mark.dot}" aria-hidden="true"></span>
	<span class="min-w-0 flex-1 truncate">
		<span class="sr-only">{mark.word},</span>
		{#if live.cluster}
			<span class="font-medium">Cluster</span>
			<span class="num text-xs text-ink-3" title={live.cluster.id}>{shortId(live.cluster.id)}</span>
		{:else}
			<span class="text-ink-3">No cluster yet</span>
		{/if}
	</span>
	{#if live.cluster}
		<Copy text={live.cluster.id} label="Copy cluster ID" />
	{:else}
		<span class="h-7"></span>
	{/if}
</div>
{#if live.servedBy}
	<p class="mt-1.5 truncate px-2.5 text-2xs text-ink-3">
		As seen from <span class="num">{live.servedBy}</span>
	</p>
{/if}

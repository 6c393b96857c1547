<script lang="ts">
	// The cluster's name, with its health for those who may see that.
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import { healthMark } from './health';

	const mark = $derived(healthMark(live.cluster));
</script>

<span class="flex min-w-0 flex-1 items-center gap-2 text-sm">
	{#if live.cluster}
		<span class="mark size-2 shrink-0 rounded-full {mark.dot}" aria-hidden="true"></span>
		<span class="sr-only">{mark.word},</span>
	{/if}
	<span class="sr-only">Cluster</span>
	<!-- It wraps: names often differ only at their end. -->
	<span class="leading-4 font-medium wrap-anywhere" data-testid="cluster-name">
		{session.clusterName}
	</span>
</span>

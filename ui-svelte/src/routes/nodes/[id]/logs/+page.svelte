<script lang="ts">
	import ScrollText from '@lucide/svelte/icons/scroll-text';
	import { page } from '$app/state';
	import { parseFilter } from '$lib/features/events/filter';
	import LogsView from '$lib/features/logs/LogsView.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Empty from '$lib/ui/Empty.svelte';

	const id = $derived(page.params.id ?? '');
	const period = $derived(parseFilter(page.url.searchParams));
	const since = $derived(period.since ?? undefined);
	const until = $derived(period.until ?? undefined);
</script>

{#if !live.node(id)?.managed}
	<div class="card">
		<Empty
			icon={ScrollText}
			title="Logs are not available for {id}"
			text="The dashboard only shows logs for nodes that the launcher runs. Check the log on the node’s machine."
		/>
	</div>
{:else if session.may('operator')}
	{#key id}<LogsView {id} {since} {until} />{/key}
{:else}
	<div class="card">
		<Empty icon={ScrollText} title="You need the operator permission to view logs" />
	</div>
{/if}

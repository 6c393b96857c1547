<script lang="ts">
	import Unplug from '@lucide/svelte/icons/unplug';
	import { clockTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { urlOf } from '$lib/live/endpoints';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';

	/** The other nodes serve the dashboard as well. */
	const others = $derived(
		live.nodes.filter(
			(node) => !live.hasLauncher && node.id !== live.servedBy && node.role && urlOf(node)
		)
	);
	const since = $derived(
		live.lastMessageAt === null ? '' : ` since ${clockTime(live.lastMessageAt)}`
	);
	const retry = $derived.by(() => {
		// Both times are by the browser's clock; the server's clock only triggers the update.
		void clock.now;
		const seconds = Math.ceil(((live.retryAt ?? 0) - Date.now()) / 1000);
		return seconds > 0 ? `Retrying in ${seconds} s` : 'Retrying now';
	});
</script>

<Banner
	tone="warn"
	icon={Unplug}
	role="status"
	title={live.connection === 'offline'
		? `This browser is offline${since}`
		: `${live.servedBy ?? (live.hasLauncher ? 'Launcher' : 'Server')} not responding${since}`}
>
	The page shows the last known state.
	<span aria-hidden="true">
		{live.connection === 'offline' ? '' : `${retry}.`}
	</span>
	{#snippet actions()}
		{#each others.slice(0, 2) as node (node.id)}
			<Button href="{urlOf(node)}{location.pathname}" reload>Open {node.id}</Button>
		{/each}
	{/snippet}
</Banner>

<script lang="ts">
	import { resolve } from '$app/paths';
	import { openAction } from '$lib/features/nodes/actions.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { missing, remedy, recoveryAction } from './quorum-lost';

	const cluster = $derived(live.cluster);

	/** The first missing voter that the launcher can start or restart. */
	const next = $derived.by(() => {
		for (const name of cluster ? missing(cluster, live.nodes) : []) {
			const action = recoveryAction(live.node(name));
			if (action) return { name, action };
		}
		return null;
	});
	const busy = $derived(
		live.operations.some(({ node, state }) => state === 'running' && node === next?.name)
	);
</script>

{#if cluster}
	<Banner
		tone="crit"
		role="alert"
		title="Quorum lost: {cluster.online} of {cluster.voters
			.length} voters online, {cluster.quorum} needed"
	>
		Writes and linearizable reads are rejected{cluster.online > 0
			? '; local reads still work'
			: ''}.
		{remedy(cluster, live.nodes)}
		{#if live.servedBy}If only {live.servedBy} is cut off, the other nodes may still have a quorum.{/if}
		{#snippet actions()}
			{#if next && session.may('operator')}
				<Button variant="critical" {busy} onclick={() => void openAction(next.action, next.name)}
					>{next.action === 'start' ? 'Start' : 'Restart'} {next.name}</Button
				>
			{/if}
			<Button variant="danger" href={resolve('/#nodes')}>Show nodes</Button>
		{/snippet}
	</Banner>
{/if}

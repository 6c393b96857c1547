<!-- Shows the dry run of an action, and repeats it whenever the cluster changes. -->
<script lang="ts">
	import { messageOf } from '$lib/api/client';
	import type { DryRun } from '$lib/api/types';
	import { live } from '$lib/live/cluster.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import DryRunView from './DryRunView.svelte';

	type Props = {
		ask: (signal: AbortSignal) => Promise<DryRun>;
		/** The latest dry run; null: none yet. */
		dry: DryRun | null;
		after?: string | undefined;
		moves?: string | undefined;
		/** Keeps the last result. The action itself changes the cluster, and may remove the node. */
		paused?: boolean;
	};

	let { ask, dry = $bindable(), after, moves, paused = false }: Props = $props();

	/** A rejection may end without a change that the page sees, so it is checked again. */
	const RECHECK_MS = 1_000;

	let error = $state.raw<string | null>(null);
	let tries = $state(0);

	/** The state that the result depends on, without values that change all the time. */
	const clusterState = $derived.by(() => {
		const { cluster, nodes } = live;
		const states = nodes.map(({ id, state, pid, ready }) => [id, state, pid, ready]);
		const { online, leader, voters, learners } = cluster ?? {};
		return JSON.stringify([online, leader, voters, learners, states]);
	});

	$effect(() => {
		if (paused) return;

		void [clusterState, tries];
		const request = new AbortController();
		let recheck: ReturnType<typeof setTimeout> | undefined;
		ask(request.signal).then(
			(response) => {
				dry = response;
				error = null;
				if (!response.allowed) recheck = setTimeout(() => (tries += 1), RECHECK_MS);
			},
			(reason: unknown) => {
				if (request.signal.aborted) return;
				dry = null;
				error = messageOf(reason);
			}
		);
		return () => {
			clearTimeout(recheck);
			request.abort();
		};
	});
</script>

{#if dry}
	<DryRunView {dry} {after} {moves} />
{:else if error}
	<Banner inline tone="crit" title="Could not check the effect on the cluster">
		{error}
		{#snippet actions()}
			<Button size="sm" onclick={() => (tries += 1)}>Retry</Button>
		{/snippet}
	</Banner>
{:else}
	<div class="space-y-3" role="status" aria-label="Checking the effect on the cluster">
		<Skeleton class="h-4 w-40" />
		<Skeleton class="h-28 w-full" />
		<Skeleton class="h-12 w-2/3" />
	</div>
{/if}

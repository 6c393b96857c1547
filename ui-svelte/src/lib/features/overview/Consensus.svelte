<script lang="ts">
	import type { Cluster, Event, Node } from '$lib/api/types';
	import Ring from '$lib/charts/Ring.svelte';
	import type { Gap } from '$lib/charts/timeline';
	import { count } from '$lib/format/count';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { greatestLag, lastLeader } from './figures';

	interface Props {
		cluster: Cluster;
		nodes: readonly Node[];
		/** Newest first. */
		events: readonly Event[];
		gap: Gap | null;
		/** Since when the leader leads without interruption. */
		leaderSince: number | null;
	}
	let { cluster, nodes, events, gap, leaderSince }: Props = $props();

	const lost = $derived(cluster.health === 'no_quorum');
	const since = $derived(gap?.from ?? cluster.since);
	const votes = $derived(
		cluster.voters.map((name) => {
			const node = nodes.find((one) => one.id === name);
			return { name, up: node === undefined ? null : node.role !== null };
		})
	);
	const pip = (up: boolean | null) => {
		if (up === null) return 'border border-line-strong bg-inset';
		if (!up) return 'border border-crit bg-crit-soft';
		return lost ? 'bg-warn' : 'bg-ok';
	};
</script>

<section class="flex flex-col card p-4" aria-labelledby="consensus">
	<div class="flex items-baseline justify-between gap-3">
		<h2 id="consensus" class="font-medium">Consensus</h2>
		<span class="text-xs text-ink-3" data-testid="term">
			{#if gap !== null && gap.firstTerm !== null && gap.firstTerm !== gap.lastTerm}
				Terms <b class="num font-medium text-ink">{gap.firstTerm}</b> to
				<b class="num font-medium text-ink">{gap.lastTerm}</b>,
				<span class="num">{gap.elections}</span> elections
			{:else}
				Term <b class="num font-medium text-ink">{cluster.term ?? 'unknown'}</b>
			{/if}
		</span>
	</div>
	<!-- Side by side on tablets, where the ring alone would leave the card mostly empty. -->
	<div
		class="grid flex-1 items-center gap-4 sm:grid-cols-2 lg:grid-cols-1 lg:grid-rows-[1fr_auto] lg:gap-2 {live.stale
			? 'opacity-60'
			: ''}"
	>
		<div class="my-1">
			<Ring {cluster} {nodes} without={age(Math.max(0, clock.now - since))} />
		</div>
		<div>
			<div class="flex items-end justify-between gap-3">
				<div class="min-w-0">
					<div class="mb-2 text-xs text-ink-3">Voters online</div>
					<div
						class="flex flex-wrap items-center gap-1.5"
						role="img"
						aria-label="{cluster.online} of {cluster.voters.length} voters online"
					>
						{#each votes as { name, up }, at (at)}
							<span
								class="mark h-1.5 w-7 rounded-full {pip(up)}"
								title="{name}: {up === null ? 'unknown' : up ? 'online' : 'not responding'}"
							></span>
						{/each}
					</div>
				</div>
				<div class="text-right">
					<div class="num text-lg font-medium" data-testid="online">
						{cluster.online}<span class="text-ink-3">/{cluster.voters.length}</span>
					</div>
					<div class="text-xs whitespace-nowrap text-ink-3">
						quorum <span class="num">{cluster.quorum}</span>
					</div>
				</div>
			</div>
			<dl class="mt-3.5 grid grid-cols-3 gap-2 border-t border-line pt-3 text-xs">
				<div>
					<dt class="text-ink-3">Commit index</dt>
					<dd class="mt-0.5 num text-sm">{count(cluster.committed)}</dd>
				</div>
				<div>
					{#if cluster.leader === null}
						<dt class="text-ink-3">Last leader</dt>
						<dd class="mt-0.5 truncate num text-sm">{lastLeader(events) ?? 'unknown'}</dd>
					{:else}
						<dt class="text-ink-3">Leader for</dt>
						<dd class="mt-0.5 num text-sm">
							{age(leaderSince === null ? null : Math.max(0, clock.now - leaderSince))}
						</dd>
					{/if}
				</div>
				<div class="text-right">
					<dt class="text-ink-3">Max lag</dt>
					<dd class="mt-0.5 num text-sm">{count(greatestLag(cluster, nodes))}</dd>
				</div>
			</dl>
		</div>
	</div>
	{#if cluster.joint}
		<p class="mt-3 text-xs font-medium text-warn">
			A membership change is in progress (joint consensus). Commits require a majority of both the
			old and the new voters.
		</p>
	{/if}
</section>

<script lang="ts">
	import { page } from '$app/state';
	import Differs from '$lib/features/nodes/Differs.svelte';
	import MemberTable from '$lib/features/nodes/MemberTable.svelte';
	import { compare, memberViews } from '$lib/features/nodes/member-views';
	import { OwnView } from '$lib/features/nodes/own-view.svelte';
	import { plural } from '$lib/format/count';
	import { ago } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import EyeOff from '@lucide/svelte/icons/eye-off';

	const own = new OwnView();

	const id = $derived(page.params.id ?? '');
	const node = $derived(live.node(id));
	/** Whether the node responds to the server, which forwards the requests. */
	const responds = $derived(node?.role != null);
	const { status, members } = $derived(own);
	const mine = $derived(status?.name === id);
	const lines = $derived(
		status && mine && live.cluster ? compare(status, live.cluster, (one) => live.nameOf(one)) : []
	);
	const views = $derived(status && members && mine ? memberViews(status, members, live.nodes) : []);
	const differences = $derived(
		lines.filter((line) => line.same === false).length +
			views.filter(({ others }) => others.membership !== null || others.responds !== null).length
	);

	$effect(() => {
		if (responds) return own.follow(id);
	});
</script>

{#if !responds && !mine}
	<div class="card">
		<Empty
			icon={EyeOff}
			title="{id} is not responding"
			text="The node’s view of the leader, term and membership appears here once the node responds."
		/>
	</div>
{:else if !mine}
	{#if own.error}
		<Banner inline tone="crit" title="The view of {id} could not be loaded">{own.error}</Banner>
	{:else}
		<div class="space-y-3 card p-4" role="status" aria-label="Loading the view of {id}">
			<Skeleton class="h-5 w-64" />
			<Skeleton class="h-40 w-full" />
		</div>
	{/if}
{:else}
	{#if !responds || own.error}
		<Banner inline tone="warn" title="{id} is no longer responding">
			Last known view, updated {ago(clock.now - (own.at ?? clock.now))}.
			{own.error ?? ''}
		</Banner>
	{/if}
	<Card
		title="View of {id}"
		sub={differences === 0
			? 'Agrees with the cluster'
			: `${plural(differences, 'difference')} from the cluster`}
		flush
	>
		<table class="w-full text-sm" data-differences={differences}>
			<thead class="text-xs text-ink-3">
				<tr class="border-t border-line bg-inset/50">
					<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Property</th>
					<th scope="col" class="px-3 text-left font-medium">{id}</th>
					<th scope="col" class="px-3 pr-4 text-left font-medium">Cluster</th>
				</tr>
			</thead>
			<tbody>
				{#each lines as line (line.label)}
					<tr class="h-9 border-t border-line {line.same === false ? 'bg-warn-soft/60' : ''}">
						<th scope="row" class="pr-3 pl-4 text-left font-normal text-ink-2">{line.label}</th>
						<td class="px-3 py-1 num wrap-anywhere {line.own === 'unknown' ? 'text-ink-3' : ''}">
							{line.own}
							{#if line.same === false}<Differs>differs</Differs>{/if}
						</td>
						<td
							class="px-3 py-1 pr-4 num wrap-anywhere {line.cluster === 'unknown'
								? 'text-ink-3'
								: 'text-ink-2'}">{line.cluster}</td
						>
					</tr>
				{/each}
			</tbody>
		</table>
	</Card>
	<Card
		title="Members seen by {id}"
		sub={status?.raft_state === 'leader'
			? undefined
			: 'Only the leader knows the log position of each member'}
		flush
	>
		<MemberTable members={views} isLeader={status?.raft_state === 'leader'} />
	</Card>
{/if}

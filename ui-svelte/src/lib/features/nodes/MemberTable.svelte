<!-- The members as one node sees them. Differences from the cluster's view are marked. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import { count } from '$lib/format/count';
	import { duration } from '$lib/format/duration';
	import type { MemberView } from './member-views';
	import Differs from './Differs.svelte';

	let { members, isLeader }: { members: readonly MemberView[]; isLeader: boolean } = $props();
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label="Members seen by this node" tabindex="0" class="overflow-x-auto">
	<table class="w-full text-sm">
		<thead class="text-xs text-ink-3">
			<tr class="border-t border-line bg-inset/50">
				<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Member</th>
				<th scope="col" class="px-3 text-left font-medium">Membership</th>
				<th scope="col" class="px-3 text-left font-medium">Reachable</th>
				<th scope="col" class="px-3 text-right font-medium">Last contact</th>
				<th scope="col" class="px-3 text-right font-medium">Applied index</th>
				{#if isLeader}
					<th scope="col" class="px-3 text-right font-medium">Match index</th>
					<th scope="col" class="px-3 pr-4 text-right font-medium">Lag</th>
				{/if}
			</tr>
		</thead>
		<tbody>
			{#each members as member (member.id)}
				<tr class="h-10 border-t border-line">
					<th scope="row" class="pr-3 pl-4 text-left font-normal whitespace-nowrap">
						{#if member.known}
							<a href={resolve(`/nodes/${member.name}`)} class="num font-semibold hover:underline"
								>{member.name}</a
							>
						{:else}
							<span class="num font-semibold">{member.name}</span>
						{/if}
						<span class="ml-1.5 num text-xs text-ink-3">#{member.id}</span>
					</th>
					<td class="px-3 whitespace-nowrap">
						{member.membership}{#if member.leader}, leader{/if}
						{#if member.others.membership}<Differs>cluster: {member.others.membership}</Differs
							>{/if}
					</td>
					<td class="px-3 whitespace-nowrap">
						{member.itself ? 'self' : member.alive ? 'yes' : 'no'}
						{#if member.others.responds !== null}<Differs
								>{member.others.responds
									? 'responds to the server'
									: 'does not respond to the server'}</Differs
							>{/if}
					</td>
					<td class="px-3 text-right num">
						{#if member.lastHeardMs === null}<span class="text-ink-3">unknown</span
							>{:else if member.itself}<span class="text-ink-3">–</span>{:else}{duration(
								member.lastHeardMs
							)} ago{/if}
					</td>
					<td class="px-3 text-right num">{count(member.applied)}</td>
					{#if isLeader}
						<td class="px-3 text-right num">{count(member.matched)}</td>
						<td class="px-3 pr-4 text-right num">{count(member.lag)}</td>
					{/if}
				</tr>
			{/each}
		</tbody>
	</table>
</div>

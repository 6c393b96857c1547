<script lang="ts">
	import LockKeyhole from '@lucide/svelte/icons/lock-keyhole';
	import type { Lease } from '$lib/api/leases';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import LeaseTable from './LeaseTable.svelte';
	import { LeaseList } from './list.svelte';
	import QueueTable from './QueueTable.svelte';
	import RevokeDialog from './RevokeDialog.svelte';

	const list = new LeaseList();
	let revoked = $state.raw<Lease | null>(null);

	$effect(() => list.follow());
</script>

<PageHeader title="Leases">
	{#snippet sub()}Active leases and their keys, locks and elections{/snippet}
</PageHeader>
{#if list.error}<ErrorBanner error={list.error} what="The leases could not be read" />{/if}
{#if list.page === null}
	{#if !list.error}
		<Card>
			<div class="space-y-4" aria-busy="true">
				{#each { length: 4 }, index (index)}<Skeleton class="h-5 w-full" />{/each}
			</div>
		</Card>
	{/if}
{:else if list.page.leases.length === 0}
	<Card flush>
		<Empty
			icon={LockKeyhole}
			title="No leases"
			text="Leases appear here when a client creates one, acquires a lock or joins an election."
		/>
	</Card>
{:else}
	{#if list.queues.length > 0}
		<Card flush title="Locks and elections"
			><QueueTable queues={list.queues} leases={list.page.leases} /></Card
		>
	{/if}
	<Card
		flush
		title="Leases"
		sub={list.page.more ? `showing the first ${list.page.leases.length}` : undefined}
	>
		<LeaseTable leases={list.page.leases} onrevoke={(lease) => (revoked = lease)} />
	</Card>
{/if}
{#if revoked}
	<RevokeDialog
		lease={revoked}
		queues={list.queues}
		onclose={() => {
			revoked = null;
			list.refresh();
		}}
	/>
{/if}

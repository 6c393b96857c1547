<script lang="ts">
	import LockKeyhole from '@lucide/svelte/icons/lock-keyhole';
	import type { Lease } from '$lib/api/leases';
	import { Resource } from '$lib/state/resource.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import LeaseTable from './LeaseTable.svelte';
	import { cutOff, LEASES_STEP, QUEUES_PER_PAGE, readLeases } from './list';
	import Pager from './Pager.svelte';
	import QueueTable from './QueueTable.svelte';
	import RevokeDialog from './RevokeDialog.svelte';

	const POLL_EVERY_MS = 2_000;
	const LEASES_PER_PAGE = 200;

	let leasePage = $state(0);
	let revoked = $state.raw<Lease | null>(null);

	// The tables stay while another page of them loads, so that their buttons keep the focus.
	let wanted = { leasesMax: LEASES_STEP, queuePage: 0 };
	const list = new Resource(
		async (signal) => ({ ...wanted, ...(await readLeases(wanted, signal)) }),
		{ everyMs: POLL_EVERY_MS }
	).follow();

	function show(change: Partial<typeof wanted>) {
		wanted = { ...wanted, ...change };
		void list.reload();
	}
</script>

<PageHeader title="Leases">
	{#snippet sub()}Active leases and their keys, locks and elections{/snippet}
</PageHeader>
<Loaded resource={list} what="The leases" {cutOff}>
	{#snippet children({ leases, more, leasesMax, queues, queueCount, queuePage })}
		{#if more}
			<Button size="sm" onclick={() => show({ leasesMax: leasesMax + LEASES_STEP })}
				>Load more</Button
			>
		{/if}
		{#if queueCount > 0}
			<Card flush title="Locks and elections">
				{#snippet actions()}
					<Pager
						bind:page={() => queuePage, (page) => show({ queuePage: page })}
						perPage={QUEUES_PER_PAGE}
						total={queueCount}
						what="locks"
					/>
				{/snippet}
				<QueueTable {queues} {leases} />
			</Card>
		{/if}
		{#if leases.length > 0}
			{@const first = leasePage * LEASES_PER_PAGE}
			<Card flush title="Leases">
				{#snippet actions()}
					<Pager
						bind:page={leasePage}
						perPage={LEASES_PER_PAGE}
						total={leases.length}
						what="leases"
					/>
				{/snippet}
				<LeaseTable
					leases={leases.slice(first, first + LEASES_PER_PAGE)}
					onrevoke={(lease) => (revoked = lease)}
				/>
			</Card>
		{:else}
			<Card flush>
				<Empty
					icon={LockKeyhole}
					title="No leases"
					text="Leases appear here when a client creates one, acquires a lock or joins an election."
				/>
			</Card>
		{/if}
	{/snippet}
</Loaded>
{#if revoked}
	<RevokeDialog listed={revoked} onattempt={list.reload} onclose={() => (revoked = null)} />
{/if}

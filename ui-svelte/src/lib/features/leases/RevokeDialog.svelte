<script lang="ts">
	// Revokes a lease, after showing its keys, locks and elections as they are now.
	import { ApiError } from '$lib/api/client';
	import { getLease, revokeLease, type Lease } from '$lib/api/leases';
	import { plural } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId } from '$lib/keys/range';
	import { live } from '$lib/live/cluster.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { QUEUES_PER_PAGE, readQueues } from './list';
	import { losses, queueNames } from './queues';

	type Props = { listed: Lease; onattempt: () => void; onclose: () => void };

	let { listed, onattempt, onclose }: Props = $props();

	const POLL_EVERY_MS = 1_000;

	// The dialog is for one lease, for as long as it is open.
	// svelte-ignore state_referenced_locally
	const { id } = listed;

	const attached = new Resource(read, { everyMs: POLL_EVERY_MS }).follow();

	/** Returns a null lease once it has ended. */
	async function read(signal: AbortSignal) {
		const lease = await getLease(id, signal).catch((error: unknown) => {
			if (error instanceof ApiError && error.code === 'lease_not_found') return null;
			throw error;
		});
		const names = queueNames(lease ? [lease] : []).slice(0, QUEUES_PER_PAGE);
		return { lease, queues: await readQueues(names, signal) };
	}

	const reason = $derived.by(() => {
		if (attached.value === null) return 'Loading the keys of the lease';
		return attached.value.lease === null ? 'The lease has ended' : live.canWrite.reason;
	});

	async function run() {
		const shown = new Set(attached.value?.lease?.keys.map(keyId));
		const { keys } = await getLease(id);
		if (!keys.every((key) => shown.has(keyId(key)))) {
			await attached.reload();
			throw new Error('More keys were attached to the lease meanwhile. Check them, and try again.');
		}

		const { deleted } = await revokeLease(id);
		toasts.add({ tone: 'ok', title: `Revoked ${id}`, text: `${plural(deleted, 'key')} deleted` });
	}
</script>

<ActionDialog
	title="Revoke this lease?"
	size="sm"
	deed={{ subject: 'The lease', verb: 'revoked' }}
	confirm="Revoke lease"
	danger
	disabledReason={reason}
	{run}
	{onattempt}
	{onclose}
>
	<p class="num font-medium">{id}</p>
	<Loaded resource={attached} what="The keys of the lease">
		{#snippet children({ lease, queues })}
			{#if lease === null}
				<p class="text-ink-2">The lease has ended.</p>
			{:else if lease.keys.length === 0}
				<p class="text-ink-2">No keys are attached to this lease.</p>
			{:else}
				<div class="space-y-1">
					{#each losses(lease, queues) as loss, at (at)}<p>{loss}</p>{/each}
					<p class="text-ink-2">The attached keys will be deleted:</p>
					<ul>
						{#each lease.keys as key (keyId(key))}<li><KeyName bytes={key} wrap /></li>{/each}
						{#if lease.more}<li class="text-ink-3">and more</li>{/if}
					</ul>
				</div>
			{/if}
		{/snippet}
	</Loaded>
</ActionDialog>

<script lang="ts">
	// The quotas that the user may see. Operators add, change and remove them here.
	import Plus from '@lucide/svelte/icons/plus';
	import { deleteQuota, listQuotas, type Quota } from '$lib/api/settings';
	import { keyId } from '$lib/keys/range';
	import { live } from '$lib/live/cluster.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import { session } from '$lib/state/session.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import EditQuota from './EditQuota.svelte';
	import QuotaRow from './QuotaRow.svelte';
	import { POLL_EVERY_MS, scopeOf } from './quotas';

	const quotas = new Resource(listQuotas, { everyMs: POLL_EVERY_MS }).follow();

	/** The quota in the dialog; null: a new one. */
	let edited = $state.raw<Quota | null | undefined>();
	let removed = $state.raw<Quota | null>(null);
</script>

<Card title="Quotas" sub="history is not counted">
	{#snippet actions()}
		{#if session.may('operator')}
			<Button size="sm" icon={Plus} onclick={() => (edited = null)}>Add quota</Button>
		{/if}
	{/snippet}
	<Loaded resource={quotas} what="The quotas">
		{#snippet children(all)}
			<ul class="divide-y divide-line">
				{#each all as quota (keyId(quota.prefix))}
					<QuotaRow {quota} onedit={() => (edited = quota)} onremove={() => (removed = quota)} />
				{:else}
					<li class="text-sm text-ink-3">
						{session.may('monitor') ? 'No quotas.' : 'No quotas are visible to you.'}
						A quota limits the total size or number of keys under a prefix.
					</li>
				{/each}
			</ul>
			{#if !session.may('monitor')}
				<p class="mt-2 text-xs text-ink-3">
					A quota on a wider prefix than yours also limits your writes, but is not visible to you.
				</p>
			{/if}
		{/snippet}
	</Loaded>
</Card>

{#if edited !== undefined}
	<EditQuota quota={edited} onchange={quotas.reload} onclose={() => (edited = undefined)} />
{/if}
{#if removed !== null}
	{@const { prefix } = removed}
	<ActionDialog
		title="Remove the quota for {scopeOf(prefix)}?"
		size="sm"
		deed={{ subject: 'The quota', verb: 'removed' }}
		confirm="Remove quota"
		danger
		disabledReason={live.canWrite.reason}
		run={() => deleteQuota(prefix)}
		onattempt={quotas.reload}
		onclose={() => (removed = null)}
	>
		<p class="text-ink-2">The limits will no longer apply. No keys will be deleted.</p>
	</ActionDialog>
{/if}

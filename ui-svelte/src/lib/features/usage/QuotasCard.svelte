<script lang="ts">
	// The quotas that the user may see. Operators add, change and remove them here.
	import Plus from '@lucide/svelte/icons/plus';
	import { listQuotas, type Quota } from '$lib/api/settings';
	import { keyId } from '$lib/keys/range';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import EditQuota from './EditQuota.svelte';
	import QuotaRow from './QuotaRow.svelte';
	import RemoveQuota from './RemoveQuota.svelte';

	const POLL_EVERY_MS = 5_000;

	/** Null: not loaded yet. */
	let quotas = $state.raw<Quota[] | null>(null);
	let error = $state.raw<unknown>(null);
	/** The quota in the dialog; null: a new one. */
	let edited = $state.raw<Quota | null | undefined>();
	let removed = $state.raw<Quota | null>(null);
	/** The request in flight. */
	let request: AbortController | null = null;

	$effect(() => {
		void load();
		const timer = setInterval(() => {
			const isWatched = !document.hidden && !live.paused;
			if (isWatched && request === null) void load();
		}, POLL_EVERY_MS);

		return () => {
			clearInterval(timer);
			request?.abort();
		};
	});

	async function load() {
		// An earlier request may return the quotas from before a change.
		request?.abort();
		request = new AbortController();
		const { signal } = request;

		try {
			quotas = await listQuotas(signal);
			error = null;
		} catch (reason) {
			if (!signal.aborted) error = reason;
		}
		if (!signal.aborted) request = null;
	}
</script>

<Card title="Quotas" sub="history is not counted">
	{#snippet actions()}
		{#if session.may('operator')}
			<Button size="sm" icon={Plus} onclick={() => (edited = null)}>Add quota</Button>
		{/if}
	{/snippet}
	{#if error !== null}
		<ErrorBanner {error} tone="warn" what="The quotas could not be loaded" />
	{:else if quotas === null}
		<p class="text-sm text-ink-3" aria-busy="true">Loading…</p>
	{:else}
		<ul class="divide-y divide-line">
			{#each quotas as quota (keyId(quota.prefix))}
				<QuotaRow {quota} onedit={() => (edited = quota)} onremove={() => (removed = quota)} />
			{:else}
				<li class="text-sm text-ink-3">
					{session.may('monitor') ? 'No quotas.' : 'No quotas on your prefixes.'}
					A quota limits the total size or number of keys under a prefix.
				</li>
			{/each}
		</ul>
	{/if}
</Card>

{#if edited !== undefined}
	<EditQuota quota={edited} onchange={load} onclose={() => (edited = undefined)} />
{/if}
{#if removed !== null}
	<RemoveQuota prefix={removed.prefix} onremoved={load} onclose={() => (removed = null)} />
{/if}

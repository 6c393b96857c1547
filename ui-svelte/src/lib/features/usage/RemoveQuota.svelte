<!-- Asks before it removes a quota. -->
<script lang="ts">
	import { isUnknown } from '$lib/api/problem';
	import { deleteQuota } from '$lib/api/settings';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { scopeOf } from './quotas';

	type Props = { prefix: Uint8Array; onremoved: () => void; onclose: () => void };

	let { prefix, onremoved, onclose }: Props = $props();

	let open = $state(true);
	let busy = $state(false);
	let error = $state.raw<unknown>(null);

	async function remove() {
		busy = true;
		error = null;
		try {
			await deleteQuota(prefix);
			onremoved();
			open = false;
		} catch (reason) {
			error = reason;
		} finally {
			busy = false;
		}
	}
</script>

<Dialog bind:open title="Remove the quota for {scopeOf(prefix)}?" size="sm" {onclose}>
	<p class="text-ink-2">The limits will no longer apply. No keys will be deleted.</p>
	{#if error !== null}
		<div class="mt-3">
			<ErrorBanner
				{error}
				what={isUnknown(error) ? 'The quota may have been removed' : 'The quota was not removed'}
			/>
		</div>
	{/if}
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="danger" {busy} disabledReason={live.canWrite.reason} onclick={remove}>
			Remove quota
		</Button>
	{/snippet}
</Dialog>

<script lang="ts">
	// Revokes a lease, after showing its keys, locks and elections.
	import { revokeLease, type Lease } from '$lib/api/leases';
	import { plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { losses, type Queue } from './queues';

	type Props = { lease: Lease; queues: readonly Queue[]; onclose: () => void };

	let { lease, queues, onclose }: Props = $props();

	let open = $state(true);
	let busy = $state(false);
	let error = $state.raw<unknown>(null);

	async function revoke() {
		busy = true;
		error = null;
		try {
			const { deleted } = await revokeLease(lease.id);
			toasts.add({
				tone: 'ok',
				title: `Revoked ${lease.id}`,
				text: `${plural(deleted, 'key')} deleted`
			});
			open = false;
		} catch (reason) {
			error = reason;
		} finally {
			busy = false;
		}
	}
</script>

<Dialog bind:open title="Revoke this lease?" size="sm" {onclose}>
	<p class="num font-medium">{lease.id}</p>
	{#each losses(lease, queues) as loss (loss)}<p class="mt-1">{loss}</p>{/each}
	{#if lease.keys.length > 0}
		<p class="mt-2 text-ink-2">The attached keys will be deleted:</p>
		<ul class="mt-1">
			{#each lease.keys as key (display(key).text)}<li><KeyName bytes={key} wrap /></li>{/each}
			{#if lease.more}<li class="text-ink-3">and more</li>{/if}
		</ul>
	{:else}
		<p class="mt-1 text-ink-2">No keys are attached to this lease.</p>
	{/if}
	{#if error !== null}<div class="mt-3">
			<ErrorBanner {error} what="The lease was not revoked" />
		</div>{/if}
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="danger" {busy} disabledReason={live.canWrite.reason} onclick={revoke}
			>Revoke lease</Button
		>
	{/snippet}
</Dialog>

<script lang="ts">
	// Deletes one key, only if it has not changed since it was shown. The delete can be undone for 10 s.
	import { deleteKey, getKey, newIdempotencyKey, type Entry } from '$lib/api/kv';
	import { isConflict, isUnknown } from '$lib/api/problem';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import type { Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { offerUndo } from '../history/undo';
	import KeyLease from './KeyLease.svelte';

	type Props = {
		open: boolean;
		entry: Entry;
		ondeleted: (key: Bytes) => void;
		onrestored: (key: Bytes) => void;
	};

	let { open = $bindable(), entry, ondeleted, onrestored }: Props = $props();

	let busy = $state(false);
	let error = $state.raw<unknown>(null);
	/** The same for each retry, so that the delete is applied once. */
	let idempotencyKey = newIdempotencyKey();
	let checked = $state<string | null>(null);

	$effect(() => {
		if (!open) return;
		void entry;
		error = null;
		checked = null;
		idempotencyKey = newIdempotencyKey();
	});

	async function remove() {
		busy = true;
		error = null;
		checked = null;
		const { key, mod_revision } = entry;
		try {
			const { revision } = await deleteKey(key, { ifMatch: mod_revision, idempotencyKey });
			open = false;
			ondeleted(key);
			offerUndo({ title: `Deleted ${keyLabel(key)}` }, { key, revision }, () => onrestored(key));
		} catch (reason) {
			error = reason;
		} finally {
			busy = false;
		}
	}

	/** Checks the outcome of a delete that had no response. */
	async function check() {
		busy = true;
		try {
			const found = await getKey(entry.key);
			if (found === null) {
				open = false;
				ondeleted(entry.key);
			} else {
				checked = 'The key still existed at the last check, but the delete may still be applied.';
			}
		} catch (reason) {
			error = reason;
		} finally {
			busy = false;
		}
	}
</script>

<Dialog bind:open title="Delete this key?" size="sm">
	<p class="font-medium"><KeyName bytes={entry.key} wrap /></p>
	<p class="mt-1 text-ink-2">
		{bytes(entry.size)}, version {count(entry.version)}, revision
		<span class="num">{count(entry.mod_revision)}</span>. The key will not be deleted if it has
		changed in the meantime.
	</p>
	{#if entry.lease}<KeyLease queue={entry.queue} lease={entry.lease} />{/if}
	{#if error !== null}
		<div class="mt-3">
			{#if isUnknown(error)}
				<ErrorBanner {error} what="The key may have been deleted" tone="warn">
					{#snippet actions()}<Button size="sm" {busy} onclick={check}>Check</Button>{/snippet}
				</ErrorBanner>
				{#if checked}<p class="mt-2 text-xs text-ink-2" role="status">{checked}</p>{/if}
			{:else if isConflict(error)}
				<ErrorBanner {error} what="The key was not deleted because it has changed" tone="warn" />
			{:else}
				<ErrorBanner {error} what="The key was not deleted" />
			{/if}
		</div>
	{/if}
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button
			variant="danger"
			{busy}
			disabledReason={readOnlyReason({ key: entry.key })}
			onclick={remove}>{error !== null && isUnknown(error) ? 'Retry delete' : 'Delete key'}</Button
		>
	{/snippet}
</Dialog>

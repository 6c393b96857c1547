<script lang="ts">
	// Deletes one key, only if it has not changed since it was shown. The delete can be undone for 10 s.
	import { breakLock, deleteKey, newIdempotencyKey, type Entry } from '$lib/api/kv';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import type { Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { offerUndo } from '../history/undo';
	import KeyLease from './KeyLease.svelte';

	type Props = {
		entry: Entry;
		ondeleted: (key: Bytes) => void;
		onrestored: () => void;
		onclose: () => void;
	};

	let { entry, ondeleted, onrestored, onclose }: Props = $props();

	/** The same for each retry, so that the delete is applied once. */
	const idempotencyKey = newIdempotencyKey();

	async function remove() {
		const { key, mod_revision, queue } = entry;
		const call = queue ? breakLock : deleteKey;
		const { revision } = await call(key, { ifMatch: mod_revision, idempotencyKey });
		ondeleted(key);

		// An undo never gives a lock back.
		const title = `Deleted ${keyLabel(key)}`;
		if (queue) toasts.add({ tone: 'ok', title });
		else offerUndo({ title }, { key, revision }, onrestored);
	}
</script>

<ActionDialog
	title="Delete this key?"
	size="sm"
	deed={{ subject: 'The key', verb: 'deleted' }}
	confirm={entry.queue ? 'Break lock' : 'Delete key'}
	danger
	disabledReason={readOnlyReason({ key: entry.key })}
	run={remove}
	{onclose}
>
	<div>
		<p class="font-medium"><KeyName bytes={entry.key} wrap /></p>
		<p class="mt-1 text-ink-2">
			{bytes(entry.size)}, version {count(entry.version)}, revision
			<span class="num">{count(entry.mod_revision)}</span>. The key will not be deleted if it has
			changed in the meantime.
		</p>
		{#if entry.lease}<KeyLease queue={entry.queue} lease={entry.lease} />{/if}
	</div>
</ActionDialog>

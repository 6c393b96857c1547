<script lang="ts">
	// Deletes the selected keys, each only if it has not changed since it was listed.
	import type { Entry } from '$lib/api/kv';
	import { count, plural } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { session } from '$lib/state/session.svelte';
	import { SelectionDelete, BATCH_KEYS } from './selection-delete.svelte';
	import BatchProgress from './BatchProgress.svelte';
	import BulkDialog from './BulkDialog.svelte';

	type Props = {
		entries: readonly Entry[];
		ondone: () => void;
		onundo: (revisions: readonly number[]) => void;
		onclose: () => void;
	};

	let { entries, ondone, onundo, onclose }: Props = $props();

	const NAMED = 8;

	// svelte-ignore state_referenced_locally
	const job = new SelectionDelete(entries);
	const chosen = job.entries;

	const { stage, finished } = $derived(job.batches);
	const locks = $derived(entries.filter(({ queue }) => queue).length);
	/** The server would reject only the batch of such a key, after it has applied those before. */
	const forbidden = $derived.by(() => {
		const entry = chosen.find(({ key }) => !session.may('write', { key }));
		return entry ? `You do not have permission to delete ${keyLabel(entry.key)}` : null;
	});

	const reason = $derived(
		chosen.length === 0 ? 'There are no keys to delete' : (forbidden ?? readOnlyReason())
	);

	/** Names the revisions that an undo needs. */
	function atRevisions(revisions: readonly number[]): string {
		if (revisions.length === 0) return '';

		const list = new Intl.ListFormat('en').format(revisions.map((revision) => count(revision)));
		return ` at ${revisions.length === 1 ? 'revision' : 'revisions'} ${list}`;
	}
</script>

{#snippet names(keys: readonly Bytes[])}
	<ul class="mt-2 space-y-1 num text-xs text-ink-2">
		{#each keys.slice(0, NAMED) as key (keyId(key))}
			<li><KeyName bytes={key} lines={2} /></li>
		{/each}
		{#if keys.length > NAMED}<li>… and {keys.length - NAMED} more</li>{/if}
	</ul>
{/snippet}

<BulkDialog
	title="Delete {plural(chosen.length, 'key')}?"
	batches={job.batches}
	confirm="Delete {plural(chosen.length, 'key')}"
	danger
	disabledReason={reason}
	onconfirm={() => job.run().then(ondone)}
	onundo={job.revisions.length > 0 ? () => onundo(job.revisions) : undefined}
	{onclose}
>
	<div>
		{#if stage === 'ready'}
			<p>
				Keys that have changed since the list was loaded will be skipped.
				{#if chosen.length > BATCH_KEYS}Each batch of {BATCH_KEYS} keys is deleted in a separate revision.{/if}
			</p>
			{#if locks > 0}<p class="mt-2 font-medium text-warn">
					{plural(locks, 'lock or election key')} will be skipped. To break a lock, open its key and delete
					it there.
				</p>{/if}
			{@render names(chosen.map(({ key }) => key))}
			{#if forbidden}<p class="mt-2 text-crit">{forbidden}.</p>{/if}
		{:else}
			<BatchProgress
				batches={job.batches}
				label="Keys processed"
				done={job.batches.done}
				total={chosen.length}
				failure="Not all keys were deleted"
			/>
			{#if finished}
				<p class="mt-3" role="status">
					Deleted {plural(job.deleted, 'key')}{atRevisions(job.revisions)}.
				</p>
				{#if job.changed.length > 0}
					<p class="mt-1 text-warn">
						{plural(job.changed.length, 'key')} skipped because of concurrent changes:
					</p>
					{@render names(job.changed)}
				{/if}
			{/if}
		{/if}
	</div>
</BulkDialog>

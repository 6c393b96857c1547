<script lang="ts">
	// Deletes all keys with a prefix, after they were counted and the prefix was typed to confirm.
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import type { Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { PrefixDelete } from './bulk.svelte';
	import BatchProgress from './BatchProgress.svelte';
	import BulkDialog from './BulkDialog.svelte';

	type Props = {
		prefix: Bytes;
		ondone: () => void;
		onundo: (revisions: readonly number[]) => void;
		onclose: () => void;
	};

	let { prefix: asked, ondone, onundo, onclose }: Props = $props();

	// svelte-ignore state_referenced_locally
	const job = new PrefixDelete(asked);
	const { prefix } = job;
	void job.loadCount();

	let typed = $state('');

	const word = prefix.length === 0 ? 'every key' : display(prefix).text;
	const { stage, finished } = $derived(job.batches);
	const reason = $derived.by(() => {
		if (job.count === null) return 'Counting keys';
		if (job.count === 0) return 'There are no keys to delete';
		return readOnlyReason({ prefix }) ?? (typed === word ? null : `Type ${word} to confirm`);
	});
</script>

<BulkDialog
	title={prefix.length === 0 ? 'Delete every key?' : `Delete all keys under ${keyLabel(prefix)}?`}
	batches={job.batches}
	confirm="Delete keys"
	danger
	disabledReason={reason}
	onconfirm={() => job.run().then(ondone)}
	onundo={job.revisions.length > 0 ? () => onundo(job.revisions) : undefined}
	{onclose}
>
	{#if job.countError !== null}
		<ErrorBanner error={job.countError} what="The keys could not be counted" />
	{:else if stage === 'ready'}
		<p>
			{#if job.count === null}
				Counting keys…
			{:else}
				<b class="num font-semibold">{plural(job.count, 'key')}</b>
				{prefix.length === 0 ? 'in the whole store' : ''} will be deleted. Keys that belong to a lock
				or an election are skipped.
			{/if}
		</p>
		<Field label={`Type ${word} to confirm`}>
			<Input bind:value={typed} mono autocomplete="off" spellcheck="false" autocapitalize="off" />
		</Field>
	{:else}
		<BatchProgress
			batches={job.batches}
			label="Keys deleted"
			done={job.deleted}
			total={stage === 'done' ? job.deleted : job.count}
			failure="Not all keys were deleted"
		/>
		{#if stage === 'done'}
			<p role="status">
				Deleted {plural(job.deleted, 'key')}{job.revisions.length === 1
					? ` at revision ${count(job.revisions[0])}`
					: ''}.
				{#if job.left !== null && job.left > 0}
					{plural(job.left, 'key')}
					{job.left === 1 ? 'remains' : 'remain'}, because newly created keys are not deleted.
				{/if}
			</p>
		{:else if finished && job.left !== null}
			<p>{plural(job.left, 'key')} {job.left === 1 ? 'remains' : 'remain'}.</p>
		{/if}
	{/if}
</BulkDialog>

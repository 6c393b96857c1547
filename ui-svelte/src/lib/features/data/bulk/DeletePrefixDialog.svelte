<script lang="ts">
	// Deletes all keys with a prefix, after they were counted and the prefix was typed to confirm.
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import type { Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { PrefixDelete } from './bulk.svelte';
	import BatchProgress from './BatchProgress.svelte';

	type Props = { open: boolean; prefix: Bytes; ondone: () => void };

	let { open = $bindable(), prefix, ondone }: Props = $props();

	let job = $state.raw<PrefixDelete | null>(null);
	let typed = $state('');

	$effect(() => {
		if (!open) return;
		typed = '';
		const fresh = new PrefixDelete(prefix);
		job = fresh;
		void fresh.loadCount();
	});

	const word = $derived(prefix.length === 0 ? 'every key' : display(prefix).text);
	const stage = $derived(job?.batches.stage ?? 'ready');
	const finished = $derived(job?.batches.finished ?? false);
	const busy = $derived(stage === 'running' || stage === 'stuck');
	const reason = $derived.by(() => {
		if (live.canWrite.reason !== null) return live.canWrite.reason;
		if (job === null || job.count === null) return 'Counting keys';
		if (job.count === 0) return 'There are no keys to delete';
		return typed === word ? null : `Type ${word} to confirm`;
	});

	async function run() {
		await job?.run();
		ondone();
	}
</script>

<Dialog
	bind:open
	title={prefix.length === 0 ? 'Delete every key?' : `Delete all keys under ${keyLabel(prefix)}?`}
	onclose={() => job?.batches.cancel()}
>
	{#if job !== null}
		<form
			id="delete-prefix"
			class="space-y-4"
			onsubmit={(event) => {
				event.preventDefault();
				if (reason === null) void run();
			}}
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
					<Input
						bind:value={typed}
						mono
						autocomplete="off"
						spellcheck="false"
						autocapitalize="off"
					/>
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
						Deleted {plural(job.deleted, 'key')}{job.deletedAt === null
							? ''
							: ` at revision ${count(job.deletedAt)}`}.
						{#if job.left !== null && job.left > 0}
							{plural(job.left, 'key')}
							{job.left === 1 ? 'remains' : 'remain'}, because newly created keys are not deleted.
						{/if}
					</p>
				{:else if finished && job.left !== null}
					<p>{plural(job.left, 'key')} {job.left === 1 ? 'remains' : 'remain'}.</p>
				{/if}
			{/if}
		</form>
	{/if}
	{#snippet footer()}
		{#if finished}
			<Button variant="primary" onclick={() => (open = false)}>Close</Button>
		{:else if busy}
			<Button onclick={() => job?.batches.cancel()}>Cancel</Button>
		{:else}
			<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
			<Button variant="danger" type="submit" form="delete-prefix" disabledReason={reason}
				>Delete keys</Button
			>
		{/if}
	{/snippet}
</Dialog>

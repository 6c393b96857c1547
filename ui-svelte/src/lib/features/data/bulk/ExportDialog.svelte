<script lang="ts">
	// Exports all keys with a prefix, as of one revision, to a file of JSON lines.
	import type { Consistency } from '$lib/api/kv';
	import { bytes } from '$lib/format/bytes';
	import { plural } from '$lib/format/count';
	import { exportName } from '$lib/keys/download';
	import type { Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { save } from '$lib/ui/save';
	import { Export } from './export.svelte';
	import BatchProgress from './BatchProgress.svelte';

	type Props = { open: boolean; prefix: Bytes; read: Consistency };

	let { open = $bindable(), prefix, read }: Props = $props();

	let job = $state.raw<Export | null>(null);

	$effect(() => {
		if (!open) return;
		const fresh = new Export(prefix, read);
		job = fresh;
		void fresh.loadCount();
	});

	const stage = $derived(job?.batches.stage ?? 'ready');
	const name = $derived(exportName(prefix));

	async function run() {
		const file = await job?.run();
		if (file) save(file, name);
	}
</script>

<Dialog bind:open title="Export keys" onclose={() => job?.batches.cancel()}>
	{#if job !== null}
		<div class="space-y-4">
			<p class="text-ink-2">
				{prefix.length === 0 ? 'All keys' : `The keys under ${keyLabel(prefix)}`} will be exported to
				<span class="num">{name}</span> as JSON Lines, from a single revision. Keys that belong to a lock
				or an election are skipped.
			</p>
			{#if stage !== 'ready'}
				<BatchProgress
					batches={job.batches}
					label="Keys exported"
					done={job.lines}
					total={stage === 'done' ? job.lines : job.count}
					failure="The export failed"
				/>
				{#if stage === 'done'}
					<p role="status">
						Exported {plural(job.lines, 'key')}, {bytes(job.bytes)}, as of revision
						<span class="num">{job.revision ?? 'unknown'}</span>.
					</p>
				{/if}
			{/if}
		</div>
	{/if}
	{#snippet footer()}
		{#if stage === 'running'}
			<Button onclick={() => job?.batches.cancel()}>Cancel</Button>
		{:else if stage === 'ready'}
			<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
			<Button variant="primary" onclick={run}>Export</Button>
		{:else}
			<Button variant="primary" onclick={() => (open = false)}>Close</Button>
		{/if}
	{/snippet}
</Dialog>

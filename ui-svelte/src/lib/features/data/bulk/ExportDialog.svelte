<script lang="ts">
	// Exports all keys with a prefix, as of one revision, to a file of JSON lines.
	import type { Consistency } from '$lib/api/kv';
	import { bytes } from '$lib/format/bytes';
	import { count, plural } from '$lib/format/count';
	import { exportName } from '$lib/keys/download';
	import type { Bytes } from '$lib/keys/range';
	import { viewedRevision } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { save } from '$lib/ui/save';
	import { Export } from './export.svelte';
	import BatchProgress from './BatchProgress.svelte';
	import BulkDialog from './BulkDialog.svelte';

	let { prefix, read, onclose }: { prefix: Bytes; read: Consistency; onclose: () => void } =
		$props();

	const past = $derived(viewedRevision());
	const job = $derived(new Export({ prefix, consistency: read, revision: past ?? undefined }));
	const { stage } = $derived(job.batches);
	const name = $derived(exportName(prefix));

	$effect(() => void job.loadCount());

	async function run() {
		const saveAs = name;
		const file = await job.run();
		if (file) save(file, saveAs);
	}
</script>

<BulkDialog
	title="Export keys"
	batches={job.batches}
	confirm="Export"
	disabledReason={null}
	onconfirm={run}
	{onclose}
>
	<p class="text-ink-2">
		{prefix.length === 0 ? 'All keys' : `The keys under ${keyLabel(prefix)}`} will be exported to
		<span class="num">{name}</span> as JSON Lines, {past === null
			? 'from a single revision'
			: `as of revision ${count(past)}`}. Keys that belong to a lock or an election are skipped.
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
</BulkDialog>

<script lang="ts">
	// Imports a file of JSON lines: checks all lines first, then writes them.
	import Upload from '@lucide/svelte/icons/upload';
	import { bytes } from '$lib/format/bytes';
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import { keyId } from '$lib/keys/range';
	import { live } from '$lib/live/cluster.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { Import } from './bulk.svelte';
	import { BATCH_KEYS } from './jsonl';
	import StepsView from './StepsView.svelte';

	type Props = { open: boolean; ondone: () => void };

	let { open = $bindable(), ondone }: Props = $props();

	const LISTED_MAX = 20;

	let job = $state.raw<Import | null>(null);
	let input = $state<HTMLInputElement>();

	$effect(() => {
		if (open) job = null;
	});

	const stage = $derived(job?.steps.stage ?? 'ready');
	const finished = $derived(job?.scanned === true && job.steps.finished);
	const busy = $derived(stage === 'running' || stage === 'stuck');
	const reason = $derived.by(() => {
		if (live.canWrite.reason !== null) return live.canWrite.reason;
		if (job === null) return 'Choose a file first';
		if (!job.scanned) return 'The file is still being validated';
		return job.entries === 0 ? 'The file contains no keys to import' : null;
	});

	function take(files: FileList | null) {
		const file = files?.[0];
		if (!file) return;
		job = new Import(file);
		void job.scan();
	}

	async function run() {
		await job?.run();
		ondone();
	}
</script>

<Dialog bind:open title="Import keys" onclose={() => job?.steps.cancel()}>
	<div class="space-y-4">
		<p class="text-ink-2">
			A JSON Lines file in the export format: <code class="num text-xs"
				>{'{"key":"a","value":"b"}'}</code
			>, with <code class="num text-xs">"key_encoding"</code> or
			<code class="num text-xs">"encoding":"base64"</code> for binary data. Existing keys are overwritten,
			and keep their leases.
		</p>
		<div class="flex items-center gap-3">
			<Button
				icon={Upload}
				disabledReason={busy ? 'An import is running' : null}
				onclick={() => input?.click()}>Choose a file</Button
			>
			<input
				bind:this={input}
				type="file"
				accept=".jsonl,.ndjson,.json,.txt"
				class="sr-only"
				tabindex="-1"
				aria-label="File to import"
				onchange={(event) => {
					take(event.currentTarget.files);
					// So that the same file can be chosen again.
					event.currentTarget.value = '';
				}}
			/>
			{#if job !== null}
				<span class="min-w-0 break-all"
					><span class="num">{job.file.name}</span>, {bytes(job.file.size)}</span
				>
			{/if}
		</div>
		{#if job !== null}
			{#if !job.scanned}
				<StepsView
					steps={job.steps}
					label="Bytes validated"
					done={job.readBytes}
					total={job.file.size}
					failure="The file could not be read"
				/>
			{:else}
				<p role="status">
					{plural(job.entries, 'key')} to import, in batches of up to {count(BATCH_KEYS)}.
				</p>
				{#if job.existing !== null && stage === 'ready'}
					{@const { compared, overwritten, same } = job.existing}
					<div role="status" class="text-ink-2">
						{compared < job.entries ? `Of the first ${count(compared)} keys, ` : ''}<b
							class={overwritten.length > 0 ? 'font-semibold text-warn' : 'font-normal'}
							>{plural(overwritten.length, 'existing value')} would be overwritten</b
						>, {count(same)}
						{same === 1 ? 'is' : 'are'} unchanged, {count(compared - overwritten.length - same)}
						{compared - overwritten.length - same === 1 ? 'is' : 'are'} new.
						{#if overwritten.length > 0}
							<ul class="mt-1 max-h-32 overflow-y-auto num text-xs" aria-label="Overwritten keys">
								{#each overwritten.slice(0, LISTED_MAX) as key (keyId(key))}
									<li class="truncate">{display(key).text}</li>
								{/each}
								{#if overwritten.length > LISTED_MAX}
									<li>… and {count(overwritten.length - LISTED_MAX)} more</li>
								{/if}
							</ul>
						{/if}
					</div>
				{/if}
				{#if job.invalidCount > 0}
					<Banner
						tone="warn"
						inline
						title={`${plural(job.invalidCount, 'line')} cannot be imported and will be skipped`}
					>
						<ul class="mt-1 max-h-40 overflow-y-auto text-xs" aria-label="Skipped lines">
							{#each job.invalid.slice(0, LISTED_MAX) as { line, reason: why } (line)}
								<li>Line <span class="num">{count(line)}</span> {why}.</li>
							{/each}
							{#if job.invalidCount > LISTED_MAX}
								<li>… and {count(job.invalidCount - LISTED_MAX)} more.</li>
							{/if}
						</ul>
					</Banner>
				{/if}
				{#if stage !== 'ready'}
					<StepsView
						steps={job.steps}
						label="Keys imported"
						done={job.written}
						total={job.entries}
						failure={`The import stopped at line ${count(job.line)}`}
					/>
					{#if finished}
						<p role="status">
							Imported {plural(job.written, 'key')}{job.written < job.entries
								? `; the lines from ${count(job.line)} on were not imported`
								: ''}.
						</p>
					{/if}
				{/if}
			{/if}
		{/if}
	</div>
	{#snippet footer()}
		{#if finished}
			<Button variant="primary" onclick={() => (open = false)}>Close</Button>
		{:else if busy}
			<Button onclick={() => job?.steps.cancel()}>Cancel</Button>
		{:else}
			<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
			<Button variant="primary" disabledReason={reason} onclick={run}
				>Import {job?.entries ? plural(job.entries, 'key') : ''}</Button
			>
		{/if}
	{/snippet}
</Dialog>

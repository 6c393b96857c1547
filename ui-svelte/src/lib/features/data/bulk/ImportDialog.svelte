<script lang="ts">
	// Imports a file of JSON lines: shows the server's dry run first, then writes them.
	import { onDestroy } from 'svelte';
	import Upload from '@lucide/svelte/icons/upload';
	import { bytes } from '$lib/format/bytes';
	import { count, plural } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { readOnlyReason } from '$lib/keys/read-only';
	import Button from '$lib/ui/Button.svelte';
	import { Import } from './import.svelte';
	import BatchProgress from './BatchProgress.svelte';
	import { Batches } from './bulk.svelte';
	import BulkDialog from './BulkDialog.svelte';

	let { ondone, onclose }: { ondone: () => void; onclose: () => void } = $props();

	let job = $state.raw<Import | null>(null);
	let input = $state<HTMLInputElement>();

	onDestroy(() => job?.cancel());

	const isChecked = $derived(job?.plan.batches.stage === 'done');
	const batches = $derived(job?.result.batches ?? new Batches());
	const { stage, finished } = $derived(batches);
	const busy = $derived(stage === 'running' || stage === 'stuck');
	const reason = $derived.by(() => {
		if (job === null) return 'Choose a file first';
		if (!isChecked) return 'The file must pass validation first';
		if (job.plan.written > 0) return readOnlyReason();
		return job.plan.unchanged > 0 ? 'No key would change' : 'The file contains no keys to import';
	});

	function take(files: FileList | null) {
		const file = files?.[0];
		if (!file) return;
		job?.cancel();
		job = new Import(file);
		void job.check();
	}
</script>

<BulkDialog
	title="Import keys"
	{batches}
	confirm="Import {isChecked ? plural(job?.plan.written ?? 0, 'key') : ''}"
	disabledReason={reason}
	onconfirm={() => job?.run().then(ondone)}
	{onclose}
>
	<p class="text-ink-2">
		Choose a JSON Lines file with one key per line, such as <code class="num text-xs"
			>{'{"key":"a","value":"b"}'}</code
		>. Add <code class="num text-xs">"key_encoding"</code> or
		<code class="num text-xs">"encoding":"base64"</code> for binary data. Existing keys are overwritten,
		but keep their expiry unless the file specifies one. Indented JSON, an array, and the JSON that etcdctl
		and Consul export work too.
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
		{@const { plan, result } = job}
		{#if !isChecked}
			<BatchProgress
				batches={plan.batches}
				label="Bytes checked"
				done={plan.bytes}
				total={plan.size}
				failure="Nothing was imported"
			/>
		{:else if stage === 'ready'}
			<p role="status">
				{plural(plan.created, 'key')} would be created,
				<b class={plan.overwritten > 0 ? 'font-semibold text-warn' : 'font-normal'}
					>{count(plan.overwritten)} overwritten</b
				>, {count(plan.unchanged)} unchanged.
				{#if plan.skipped > 0}{plural(plan.skipped, 'key')} would be skipped (leased, expired, or part
					of a lock).{/if}
				{#if plan.binary > 0}{plural(plan.binary, 'value')} would be binary.{/if}
			</p>
			{#if plan.overwritten > 0}
				{@const more = plan.overwritten - plan.overwrittenKeys.length}
				<p class="mb-1 text-xs text-ink-2" aria-hidden="true">Keys that would be overwritten:</p>
				<ul class="text-xs" aria-label="Overwritten keys">
					{#each plan.overwrittenKeys as key (key)}<li>
							<KeyName bytes={key} lines={2} />
						</li>{/each}
					{#if more > 0}<li class="text-ink-3">… and {count(more)} more</li>{/if}
				</ul>
			{/if}
		{:else}
			<BatchProgress
				batches={result.batches}
				label="Keys imported"
				done={result.written}
				total={plan.written}
				failure="The import stopped"
			/>
			{#if finished}
				<p role="status">
					Imported {plural(result.written, 'key')}.
					{#if result.bytes < plan.size}The import stopped at line {count(result.line)}. To finish
						it, import the file again.{/if}
				</p>
			{/if}
		{/if}
	{/if}
</BulkDialog>

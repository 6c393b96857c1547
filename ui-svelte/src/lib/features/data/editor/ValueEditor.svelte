<script lang="ts">
	// Edits a value as text or hexadecimal digits, or takes it from a file.
	import Upload from '@lucide/svelte/icons/upload';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import Button from '$lib/ui/Button.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import Editor from '../value/Editor.svelte';
	import { jsonError } from '../value/json';
	import type { Draft, DraftMode } from './draft.svelte';

	type Props = {
		draft: Draft;
		topLine?: number;
		focus?: boolean | undefined;
		onsave: () => void;
	};

	let { draft, focus = false, topLine = $bindable(1), onsave }: Props = $props();

	const OPTIONS: { value: DraftMode; label: string }[] = [
		{ value: 'text', label: 'Text' },
		{ value: 'hex', label: 'Hex' },
		{ value: 'file', label: 'File' }
	];

	let input = $state<HTMLInputElement>();
	let editor = $state<Editor>();
	let formatError = $state<string | null>(null);
	const now = $derived(draft.bytes);
	const syntax = $derived(draft.syntax);
	/** JSON is fast enough to check on every keystroke. YAML is checked when it is saved. */
	const invalid = $derived(syntax === 'JSON' ? jsonError(draft.fields.text) : null);
	const saveError = $derived(draft.failedCheck?.error);

	$effect(() => {
		if (saveError) editor?.reveal(saveError.at);
	});

	function setMode(mode: DraftMode) {
		formatError = draft.setMode(mode);
	}

	function layOut(layout: 'indented' | 'minified') {
		formatError = draft.layOut(layout) ? null : 'The value is nested too deeply to format.';
	}

	async function take(files: FileList | null) {
		const file = files?.[0];
		if (!file) return;
		draft.chooseFile(file.name, new Uint8Array(await file.arrayBuffer()));
	}
</script>

<div class="flex h-full min-h-0 flex-col">
	<div class="flex flex-wrap items-center gap-2 px-3 py-1.5">
		<Segmented
			label="Value format"
			options={OPTIONS}
			bind:value={() => draft.mode, (mode) => setMode(mode)}
		/>
		{#if syntax === 'JSON'}
			{@const disabledReason = invalid ? 'Only valid JSON can be formatted' : null}
			<Button size="sm" variant="ghost" {disabledReason} onclick={() => layOut('indented')}
				>Format</Button
			>
			<Button size="sm" variant="ghost" {disabledReason} onclick={() => layOut('minified')}
				>Minify</Button
			>
		{/if}
		<p class="ml-auto text-2xs text-ink-3" aria-live="polite">
			{#if !now.ok}
				<span class="text-crit">{now.reason}</span>
			{:else}
				{#if invalid}
					<span class="text-crit">Line {invalid.line}: {invalid.message}</span>
				{:else if draft.mode === 'text'}
					{syntax ?? 'Plain text'}{draft.fields.crlf ? ', CRLF' : ''},
				{/if}
				<span class="num" title={`${count(now.bytes.length)} bytes`}>{bytes(now.bytes.length)}</span
				>
			{/if}
		</p>
	</div>
	{#if formatError}<p class="px-3 pb-1.5 text-xs text-warn" role="alert">{formatError}</p>{/if}
	<div class="min-h-0 flex-1 border-y border-line">
		{#if draft.mode === 'file'}
			<div class="grid h-full place-items-center gap-2 p-4 text-center text-sm text-ink-2">
				<div>
					<Button icon={Upload} onclick={() => input?.click()}>Choose a file</Button>
					<input
						bind:this={input}
						type="file"
						class="sr-only"
						aria-label="File for the value"
						tabindex="-1"
						onchange={(event) => take(event.currentTarget.files)}
					/>
					<p class="mt-2 break-all">
						{#if draft.fields.file && now.ok}
							<span class="num">{draft.fields.file.name}</span>, {bytes(now.bytes.length)}
						{:else}
							The file's contents will be stored as the value.
						{/if}
					</p>
				</div>
			</div>
		{:else}
			{#key draft.mode}
				<Editor
					bind:this={editor}
					bind:text={draft.fields.text}
					bind:topLine
					label={draft.mode === 'hex' ? 'Value, hexadecimal' : 'Value'}
					{syntax}
					errorAt={(invalid ?? saveError)?.at ?? null}
					{focus}
					{onsave}
				/>
			{/key}
		{/if}
	</div>
</div>

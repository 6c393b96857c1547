<script lang="ts">
	// Creates a key, only if it does not exist. Unless it is cancelled, it opens with what was entered last.
	import { equal, type Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { Draft } from './draft.svelte';
	import { drafts, NEW_KEY } from './drafts';
	import type { Saved } from './saver.svelte';
	import SaveStatus from './SaveStatus.svelte';
	import TtlField from './TtlField.svelte';
	import ValueEditor from './ValueEditor.svelte';

	type Props = {
		/** The prefix to start with. */
		start: Bytes;
		onsaved: (draft: Draft, saved: Saved) => void;
		/** Opens the existing key after a conflict. */
		onshow: (key: Bytes) => void;
		onclose: () => void;
	};

	let { start, onsaved, onshow, onclose }: Props = $props();

	const FORMS = [
		{ value: 'text' as const, label: 'Text' },
		{ value: 'escapes' as const, label: 'Escaped' }
	];

	const kept = drafts.get(NEW_KEY);
	// svelte-ignore state_referenced_locally
	const draft = kept ?? Draft.of(start);
	const { fields } = draft;

	let open = $state(true);
	let touched = $state(false);
	let status = $state<SaveStatus>();

	const { key } = $derived(draft);
	const { busy } = $derived(draft.saver.action);
	const hasFirstName = $derived(key !== null && equal(key, start));
	const invalid = $derived.by(() => {
		if (key === null) return 'A backslash must begin \\xNN. For a backslash itself, write \\x5c.';
		if (key.length === 0) return 'The key must not be empty.';
		// The prefix that the dialog starts with is not a key yet.
		return hasFirstName && /[/:.-]$/.test(fields.name) ? `Add a name after ${fields.name}` : null;
	});
	const reason = $derived(invalid ?? readOnlyReason(key ? { key } : undefined) ?? draft.invalid);

	$effect(() => {
		if (!open) return;
		const isEntered = fields.base === null && (draft.changed || !hasFirstName);
		if (isEntered) drafts.set(NEW_KEY, draft);
		else drafts.delete(NEW_KEY);
	});

	function save() {
		touched = true;
		void status?.save();
	}

	function discard() {
		open = false;
		drafts.delete(NEW_KEY);
	}
</script>

<Dialog bind:open title="New key" size="xl" {onclose}>
	<div class="space-y-4">
		<fieldset disabled={busy} class="flex min-w-0 items-end gap-3">
			<div class="min-w-0 flex-1">
				<Field
					label="Key"
					hint={fields.nameForm === 'text' ? undefined : 'Use \\xNN for binary data.'}
					error={touched ? invalid : null}
				>
					<Input
						bind:value={fields.name}
						mono
						autofocus
						autocomplete="off"
						autocapitalize="off"
						spellcheck="false"
						onblur={() => (touched = fields.name !== '')}
					/>
				</Field>
			</div>
			<div class="pb-0.5">
				<Segmented label="Key format" options={FORMS} bind:value={fields.nameForm} />
			</div>
		</fieldset>
		<div>
			<p class="mb-1 text-sm font-medium">Value</p>
			<div class="h-64 overflow-hidden rounded-ctl border border-line sm:h-72">
				<ValueEditor {draft} onsave={save} />
			</div>
		</div>
		<TtlField {draft} />
		<SaveStatus
			bind:this={status}
			{draft}
			disabledReason={reason}
			onsaved={(draft, saved) => {
				open = false;
				onsaved(draft, saved);
			}}
			onreload={() => {
				if (key !== null) onshow(key);
				discard();
			}}
		/>
	</div>
	{#snippet footer()}
		{#if kept}<p class="mr-auto text-2xs text-ink-3" role="status">Unsaved draft restored</p>{/if}
		<Button variant="ghost" onclick={discard}>Cancel</Button>
		<Button variant="primary" {busy} disabledReason={reason} onclick={save}>Create key</Button>
	{/snippet}
</Dialog>

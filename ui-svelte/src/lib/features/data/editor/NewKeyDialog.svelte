<script lang="ts">
	// Creates a key, only if it does not exist.
	import { display, fromEscapes, toBytes } from '$lib/format/key';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { Draft } from './draft.svelte';
	import SaveError from './SaveError.svelte';
	import SyntaxWarning from './SyntaxWarning.svelte';
	import TtlField from './TtlField.svelte';
	import ValueEditor from './ValueEditor.svelte';

	type Props = {
		open: boolean;
		/** The prefix to start with. */
		start: Bytes;
		onsaved: (key: Bytes, revision: number) => void;
		/** Opens the existing key after a conflict. */
		onshow: (key: Bytes) => void;
	};

	let { open = $bindable(), start, onsaved, onshow }: Props = $props();

	const FORMS = [
		{ value: 'text' as const, label: 'Text' },
		{ value: 'escapes' as const, label: 'Escaped' }
	];

	let draft = $state.raw(new Draft(null, new Uint8Array()));
	let form = $state<'text' | 'escapes'>('text');
	let typed = $state('');
	let touched = $state(false);

	$effect(() => {
		if (!open) return;
		const shown = display(start);
		form = shown.binary ? 'escapes' : 'text';
		typed = shown.text;
		touched = false;
		draft = new Draft(null, new Uint8Array());
	});

	const key = $derived(form === 'text' ? toBytes(typed) : fromEscapes(typed));
	const invalid = $derived.by(() => {
		if (key === null) return 'Valid escapes are \\xNN, \\n, \\r, \\t, \\0 and \\\\.';
		if (key.length === 0) return 'The key must not be empty.';
		// The prefix that the dialog starts with is not a key yet.
		const untouched = keyId(key) === keyId(start) && /[/:.-]$/.test(typed);
		return untouched ? `Add a name after ${typed}` : null;
	});
	const changed = $derived(open && (typed !== display(start).text || draft.changed));
	const reason = $derived(invalid ?? readOnlyReason(key ? { key } : undefined) ?? draft.invalid);

	async function finish(attempt: Promise<number | null>, made: Bytes) {
		const revision = await attempt;
		if (revision === null) return;
		open = false;
		onsaved(made, revision);
	}

	async function checkAndSave() {
		touched = true;
		draft.base = null;
		const isValid = key !== null && (await draft.checkSyntax(key));
		if (isValid && open) save();
	}

	function save() {
		if (reason !== null || key === null || draft.saving.state === 'saving') return;
		void finish(draft.save(key), key);
	}
</script>

<svelte:window
	onbeforeunload={(event) => {
		if (changed) event.preventDefault();
	}}
/>
<Dialog bind:open title="New key" size="xl">
	<div class="space-y-4">
		<div class="flex items-end gap-3">
			<div class="min-w-0 flex-1">
				<Field
					label="Key"
					hint={form === 'text' ? undefined : 'Use \\xNN for binary data.'}
					error={touched ? invalid : null}
				>
					<Input
						bind:value={typed}
						mono
						autofocus
						autocomplete="off"
						autocapitalize="off"
						spellcheck="false"
						onblur={() => (touched = typed !== '')}
					/>
				</Field>
			</div>
			<div class="pb-0.5">
				<Segmented label="Key format" options={FORMS} bind:value={form} />
			</div>
		</div>
		<div>
			<p class="mb-1 text-sm font-medium">Value</p>
			<div class="h-64 overflow-hidden rounded-ctl border border-line sm:h-72">
				{#key draft}<ValueEditor key={key ?? start} {draft} onsave={checkAndSave} />{/key}
			</div>
		</div>
		<TtlField {draft} expiring={false} />
		{#if draft.failedCheck !== null}
			<SyntaxWarning check={draft.failedCheck} onsave={save} />
		{/if}
		<SaveError
			{draft}
			disabledReason={live.canWrite.reason}
			onreload={() => {
				open = false;
				if (key !== null) onshow(key);
			}}
			onoverwrite={() => {
				if (draft.saving.state === 'conflict' && key !== null) {
					void finish(draft.overwrite(key, draft.saving.current), key);
				}
			}}
			oncheck={() => key !== null && finish(draft.check(key), key)}
			onretry={() => key !== null && finish(draft.retry(key), key)}
		/>
	</div>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button
			variant="primary"
			busy={draft.saving.state === 'saving'}
			disabledReason={reason}
			onclick={checkAndSave}>Create key</Button
		>
	{/snippet}
</Dialog>

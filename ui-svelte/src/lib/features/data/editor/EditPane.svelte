<script lang="ts">
	// Edits the value of an existing key in place.
	import { onDestroy } from 'svelte';
	import { expires } from '$lib/api/kv';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import ChangedBanner from './ChangedBanner.svelte';
	import type { OpenKey } from './detail.svelte';
	import type { Draft } from './draft.svelte';
	import SaveError from './SaveError.svelte';
	import SyntaxWarning from './SyntaxWarning.svelte';
	import TtlField from './TtlField.svelte';
	import ValueEditor from './ValueEditor.svelte';

	type Props = {
		open: OpenKey;
		draft: Draft;
		onsaved: (revision: number) => void;
		ondiscard: () => void;
	};

	let { open, draft, onsaved, ondiscard }: Props = $props();

	const expiring = $derived(expires(open.entry));
	const reason = $derived(live.canWrite.reason ?? draft.invalid);

	async function finish(attempt: Promise<number | null>) {
		const revision = await attempt;
		if (revision !== null) onsaved(revision);
	}

	// The user may cancel the edit while the parser is still loading.
	let isClosed = false;
	onDestroy(() => (isClosed = true));

	async function checkAndSave() {
		const isValid = await draft.checkSyntax(open.key);
		if (isValid && !isClosed) save();
	}

	function save() {
		if (reason !== null || draft.saving.state === 'saving') return;
		void finish(draft.save(open.key));
	}

	function overwrite() {
		if (draft.saving.state === 'conflict') {
			void finish(draft.overwrite(open.key, draft.saving.current));
		}
	}
</script>

<div class="min-h-28 flex-1">
	<ValueEditor key={open.key} {draft} focus bind:topLine={open.topLine} onsave={checkAndSave} />
</div>
<!-- Shrinks and scrolls, so that the buttons below stay in view. -->
<div class="min-h-0 space-y-3 overflow-y-auto px-3 has-[*]:pt-3">
	{#if draft.failedCheck !== null}
		<SyntaxWarning check={draft.failedCheck} onsave={save} />
	{/if}
	<SaveError
		{expiring}
		{draft}
		disabledReason={live.canWrite.reason}
		onreload={ondiscard}
		onoverwrite={overwrite}
		oncheck={() => finish(draft.check(open.key))}
		onretry={() => finish(draft.retry(open.key))}
	/>
	{#if open.changed !== null && draft.saving.state === 'editing'}
		<ChangedBanner {open} changed={open.changed} {draft} />
	{/if}
</div>
<div class="flex shrink-0 flex-wrap items-center gap-2 p-3">
	<Button
		variant="primary"
		busy={draft.saving.state === 'saving'}
		disabledReason={reason}
		onclick={checkAndSave}>Save</Button
	>
	<Button variant="ghost" onclick={ondiscard}>Cancel</Button>
	{#if draft.restored}
		<p class="text-2xs text-ink-3" role="status">Unsaved draft restored</p>
	{/if}
	{#if !open.entry?.queue}<div class="max-sm:order-first max-sm:w-full sm:ml-auto">
			<TtlField {draft} {expiring} />
		</div>{/if}
</div>

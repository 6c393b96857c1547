<script lang="ts">
	// Edits the value of an existing key in place.
	import { readOnlyReason } from '$lib/keys/read-only';
	import Button from '$lib/ui/Button.svelte';
	import ChangedBanner from './ChangedBanner.svelte';
	import type { OpenKey } from './detail.svelte';
	import type { Draft } from './draft.svelte';
	import type { Saved } from './saver.svelte';
	import SaveStatus from './SaveStatus.svelte';
	import TtlField from './TtlField.svelte';
	import ValueEditor from './ValueEditor.svelte';

	type Props = {
		open: OpenKey;
		draft: Draft;
		onsaved: (draft: Draft, saved: Saved) => void;
		ondiscard: () => void;
	};

	let { open, draft, onsaved, ondiscard }: Props = $props();

	let status = $state<SaveStatus>();

	const { busy, failure } = $derived(draft.saver.action);
	const reason = $derived(readOnlyReason({ key: open.key }) ?? draft.invalid);
	const isOutdated = $derived((open.changed?.revision ?? 0) > (draft.fields.base ?? 0));
</script>

<div class="min-h-28 flex-1">
	<ValueEditor {draft} focus bind:topLine={open.topLine} onsave={() => status?.save()} />
</div>
<!-- Shrinks and scrolls, so that the buttons below stay in view. -->
<div class="min-h-0 space-y-3 overflow-y-auto px-3 has-[*]:pt-3">
	<SaveStatus bind:this={status} {draft} disabledReason={reason} {onsaved} onreload={ondiscard} />
	{#if open.changed !== null && isOutdated && !busy && failure === null}
		<ChangedBanner {open} changed={open.changed} {draft} />
	{/if}
</div>
<div class="flex shrink-0 flex-wrap items-center gap-2 p-3">
	<Button variant="primary" {busy} disabledReason={reason} onclick={() => status?.save()}
		>Save</Button
	>
	<Button variant="ghost" onclick={ondiscard}>Cancel</Button>
	{#if draft.restored}
		<p class="text-2xs text-ink-3" role="status">Unsaved draft restored</p>
	{/if}
	{#if !open.entry?.queue}<div class="max-sm:order-first max-sm:w-full sm:ml-auto">
			<TtlField {draft} />
		</div>{/if}
</div>

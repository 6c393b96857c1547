<script lang="ts">
	// The dialog of a request. Each request gets a new one, so nothing is left of the one before.
	import type { Consistency } from '$lib/api/kv';
	import { commonPrefix, type Bytes } from '$lib/keys/range';
	import DeletePrefixDialog from './bulk/DeletePrefixDialog.svelte';
	import DeleteSelectionDialog from './bulk/DeleteSelectionDialog.svelte';
	import ExportDialog from './bulk/ExportDialog.svelte';
	import ImportDialog from './bulk/ImportDialog.svelte';
	import DeleteKeyDialog from './editor/DeleteKeyDialog.svelte';
	import type { Draft } from './editor/draft.svelte';
	import NewKeyDialog from './editor/NewKeyDialog.svelte';
	import type { Saved } from './editor/saver.svelte';
	import ChangesDialog from './history/ChangesDialog.svelte';
	import TimeDialog from './history/TimeDialog.svelte';
	import { spansOf } from './history/undo';
	import UndoDialog from './history/UndoDialog.svelte';
	import type { DialogRequest } from './list/dialog-request';
	import GoToDialog from './list/GoToDialog.svelte';

	type Props = {
		request: DialogRequest;
		prefix: Bytes;
		read: Consistency;
		/** Shows the keys as of a revision. */
		onpast: (revision: number) => void;
		onsaved: (draft: Draft, saved: Saved) => void;
		onshow: (key: Bytes) => void;
		ondeleted: (key: Bytes) => void;
		onrestored: () => void;
		/** Called after a change of many keys. */
		onchanged: () => void;
		ongo: (key: Bytes) => void;
	};

	let { request = $bindable(), prefix, read, ...on }: Props = $props();

	const onclose = () => (request = null);

	/** Offers to undo a delete, which has made these revisions. */
	const onundo = (revisions: readonly number[]) => (request = { kind: 'undo', revisions });
</script>

{#each request === null ? [] : [request] as asked (asked)}
	{#if asked.kind === 'new'}
		<NewKeyDialog start={asked.start} onsaved={on.onsaved} onshow={on.onshow} {onclose} />
	{:else if asked.kind === 'delete'}
		<DeleteKeyDialog
			entry={asked.entry}
			ondeleted={on.ondeleted}
			onrestored={on.onrestored}
			{onclose}
		/>
	{:else if asked.kind === 'delete_selection'}
		<!-- The user may not be allowed to write all keys of the view. -->
		{@const within = commonPrefix(asked.entries.map(({ key }) => key))}
		<DeleteSelectionDialog
			entries={asked.entries}
			ondone={on.onchanged}
			onundo={(revisions) => (request = { kind: 'undo', revisions, prefix: within })}
			{onclose}
		/>
	{:else if asked.kind === 'delete_prefix'}
		<DeletePrefixDialog {prefix} ondone={on.onchanged} {onundo} {onclose} />
	{:else if asked.kind === 'import'}
		<ImportDialog ondone={on.onchanged} {onclose} />
	{:else if asked.kind === 'export'}
		<ExportDialog {prefix} {read} {onclose} />
	{:else if asked.kind === 'go_to'}
		<GoToDialog {prefix} ongo={on.ongo} {onclose} />
	{:else if asked.kind === 'time'}
		<TimeDialog ongo={on.onpast} {onclose} />
	{:else if asked.kind === 'changes'}
		<ChangesDialog {prefix} since={asked.since} onchanged={on.onchanged} {onclose} />
	{:else if asked.kind === 'undo'}
		{@const spans = asked.revisions && spansOf(asked.revisions)}
		<UndoDialog
			keys={{ prefix: asked.prefix ?? prefix }}
			{spans}
			allowsPartial={spans !== undefined}
			ondone={on.onchanged}
			{onclose}
		/>
	{/if}
{/each}

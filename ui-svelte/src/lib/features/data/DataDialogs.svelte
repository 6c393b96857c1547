<script lang="ts">
	import type { Consistency, Entry } from '$lib/api/kv';
	import type { Bytes } from '$lib/keys/range';
	import DeletePrefixDialog from './bulk/DeletePrefixDialog.svelte';
	import DeleteSelectionDialog from './bulk/DeleteSelectionDialog.svelte';
	import ExportDialog from './bulk/ExportDialog.svelte';
	import ImportDialog from './bulk/ImportDialog.svelte';
	import DeleteKeyDialog from './editor/DeleteKeyDialog.svelte';
	import NewKeyDialog from './editor/NewKeyDialog.svelte';
	import ChangesDialog from './history/ChangesDialog.svelte';
	import TimeDialog from './history/TimeDialog.svelte';
	import UndoDialog from './history/UndoDialog.svelte';
	import type { DialogRequest } from './list/dialog-request';
	import GoToDialog from './list/GoToDialog.svelte';

	type Props = {
		request: DialogRequest;
		prefix: Bytes;
		read: Consistency;
		/** Shows the keys as of a revision. */
		onpast: (revision: number) => void;
		onsaved: (key: Bytes, revision: number) => void;
		onshow: (key: Bytes) => void;
		ondeleted: (key: Bytes) => void;
		onrestored: () => void;
		/** Called after a change of many keys. */
		onchanged: () => void;
		ongo: (key: Bytes) => void;
	};

	let { request = $bindable(), prefix, read, ...on }: Props = $props();

	const kind = $derived(request?.kind ?? null);
	/** The content of a closed dialog stays until the next request, since the dialog fades out with it. */
	let start = $state.raw<Bytes>(new Uint8Array());
	let entry = $state.raw<Entry | null>(null);
	let entries = $state.raw<readonly Entry[]>([]);
	let since = $state(0);
	$effect.pre(() => {
		if (request?.kind === 'new') start = request.start;
		if (request?.kind === 'delete') entry = request.entry;
		if (request?.kind === 'delete_selection') entries = request.entries;
		if (request?.kind === 'changes') since = request.since;
	});

	const opened = (wanted: NonNullable<DialogRequest>['kind']) => ({
		get: () => kind === wanted,
		set: (open: boolean) => {
			if (!open && kind === wanted) request = null;
		}
	});
	const fresh = opened('new');
	const remove = opened('delete');
	const removeSelection = opened('delete_selection');
	const removePrefix = opened('delete_prefix');
	const importing = opened('import');
	const exporting = opened('export');
	const goTo = opened('go_to');
	const time = opened('time');
	const changes = opened('changes');
	const undo = opened('undo');
</script>

<NewKeyDialog bind:open={fresh.get, fresh.set} {start} onsaved={on.onsaved} onshow={on.onshow} />
{#if entry !== null}
	<DeleteKeyDialog
		bind:open={remove.get, remove.set}
		{entry}
		ondeleted={on.ondeleted}
		onrestored={on.onrestored}
	/>
{/if}
<DeleteSelectionDialog
	bind:open={removeSelection.get, removeSelection.set}
	{entries}
	ondone={on.onchanged}
/>
<DeletePrefixDialog bind:open={removePrefix.get, removePrefix.set} {prefix} ondone={on.onchanged} />
<ImportDialog bind:open={importing.get, importing.set} ondone={on.onchanged} />
<ExportDialog bind:open={exporting.get, exporting.set} {prefix} {read} />
<GoToDialog bind:open={goTo.get, goTo.set} {prefix} ongo={on.ongo} />
<TimeDialog bind:open={time.get, time.set} ongo={on.onpast} />
<ChangesDialog bind:open={changes.get, changes.set} {prefix} {since} onchanged={on.onchanged} />
<UndoDialog bind:open={undo.get, undo.set} keys={{ prefix }} ondone={on.onchanged} />

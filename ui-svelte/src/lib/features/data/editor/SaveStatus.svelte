<script lang="ts">
	// Saves a draft for its parent: asks about invalid syntax first, and shows why a save has failed.
	import { onDestroy } from 'svelte';
	import type { Draft } from './draft.svelte';
	import SaveError from './SaveError.svelte';
	import type { Saved } from './saver.svelte';
	import SyntaxWarning from './SyntaxWarning.svelte';

	type Props = {
		draft: Draft;
		/** Why the draft cannot be saved. */
		disabledReason: string | null;
		onsaved: (draft: Draft, saved: Saved) => void;
		onreload: () => void;
	};

	let { draft, disabledReason, onsaved, onreload }: Props = $props();

	/** The kind of write that waits for the syntax check. */
	let kind: 'save' | 'overwrite' = 'save';

	// The user may cancel the edit while the parser is still loading.
	let isClosed = false;
	onDestroy(() => (isClosed = true));

	export async function save(wanted: typeof kind = 'save') {
		kind = wanted;
		if (disabledReason !== null) return;

		const isValid = await draft.checkSyntax();
		if (isValid && !isClosed) await write();
	}

	async function write() {
		if (disabledReason !== null) return;

		// This component may be gone by the time of the response, and its props with it.
		const [written, report] = [draft, onsaved];
		const overwrites = kind === 'overwrite' && written.saver.conflict !== null;
		const saved = await (overwrites ? written.saver.overwrite() : written.saver.save());
		if (saved !== null) report(written, saved);
	}
</script>

{#if draft.failedCheck !== null}
	<SyntaxWarning check={draft.failedCheck} onsave={write} />
{/if}
<SaveError
	{draft}
	{disabledReason}
	{onreload}
	onoverwrite={() => save('overwrite')}
	onretry={() => save()}
/>

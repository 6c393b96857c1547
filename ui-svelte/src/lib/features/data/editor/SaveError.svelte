<script lang="ts">
	// Why a value was not saved, with the options to resolve it. The edited text is kept.
	import { isConflict } from '$lib/api/problem';
	import { count } from '$lib/format/count';
	import ActionOutcome from '$lib/ui/ActionOutcome.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import type { Draft } from './draft.svelte';
	import ThreeWay from './ThreeWay.svelte';

	type Props = {
		draft: Draft;
		disabledReason: string | null;
		onreload: () => void;
		onoverwrite: () => void;
		onretry: () => void;
	};

	let { draft, disabledReason, onreload, onoverwrite, onretry }: Props = $props();

	let comparing = $state(false);

	const { action, conflict } = $derived(draft.saver);
	const { base, expiring, ttl } = $derived(draft.fields);
	const mine = $derived(draft.bytes);
</script>

<ActionOutcome {action} explained={isConflict(action.failure?.error)}>
	{#snippet actions()}
		{#if action.failure?.isUnknown}
			<Button size="sm" {disabledReason} onclick={onretry}>Retry</Button>
		{/if}
	{/snippet}
</ActionOutcome>
{#if conflict !== null}
	{@const { current } = conflict}
	<Banner
		tone="warn"
		role="alert"
		inline
		title={current === null ? 'Deleted since you opened it' : 'Changed since you opened it'}
	>
		<p>
			Not saved.
			{#if current === null}
				The key no longer exists.
				{#if expiring}To recreate it, enter a new time to live, or 0 if it should never expire.{/if}
			{:else if base === null}
				The key already exists: version {count(current.version)}, revision
				<span class="num">{count(current.mod_revision)}</span>.
			{:else}
				Version {count(current.version)} was written at revision
				<span class="num">{count(current.mod_revision)}</span>; you edited revision
				<span class="num">{count(base)}</span>.
			{/if}
		</p>
		<div class="mt-2 flex flex-wrap gap-2">
			{#if current !== null && mine.ok}
				<Button size="sm" onclick={() => (comparing = true)}>Show diff</Button>
			{/if}
			<Button size="sm" onclick={onreload}
				>{current === null ? 'Discard my changes' : 'Discard my changes and reload'}</Button
			>
			<Button
				size="sm"
				variant="danger"
				disabledReason={current === null && expiring && ttl === ''
					? 'Enter a time to live'
					: disabledReason}
				onclick={onoverwrite}
				>{current === null ? 'Recreate key' : `Overwrite version ${count(current.version)}`}</Button
			>
		</div>
	</Banner>
	{#if current !== null && mine.ok}
		<Dialog bind:open={comparing} title="Compare with the stored value" size="xl">
			<ThreeWay
				common={base === null ? null : draft.original}
				theirs={current.value}
				mine={mine.bytes}
			/>
			{#snippet footer()}
				<Button variant="ghost" onclick={() => (comparing = false)}>Back to the editor</Button>
				<Button
					variant="danger"
					{disabledReason}
					onclick={() => {
						comparing = false;
						onoverwrite();
					}}>Overwrite version {count(current.version)}</Button
				>
			{/snippet}
		</Dialog>
	{/if}
{/if}

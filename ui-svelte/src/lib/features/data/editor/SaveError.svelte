<script lang="ts">
	// Why a value was not saved, with the options to resolve it. The edited text is kept.
	import { problemText } from '$lib/api/problem';
	import { count } from '$lib/format/count';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import type { Draft } from './draft.svelte';
	import ThreeWay from './ThreeWay.svelte';

	type Props = {
		draft: Draft;
		/** Whether the key had a lease or a deadline when it was opened. */
		expiring?: boolean;
		disabledReason: string | null;
		onreload: () => void;
		onoverwrite: () => void;
		oncheck: () => void;
		onretry: () => void;
	};

	let {
		draft,
		expiring = false,
		disabledReason,
		onreload,
		onoverwrite,
		oncheck,
		onretry
	}: Props = $props();

	let comparing = $state(false);
	const saving = $derived(draft.saving);
	const mine = $derived(draft.bytes());
</script>

{#if saving.state === 'conflict'}
	{@const { current } = saving}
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
			{:else if draft.base === null}
				The key already exists: version {count(current.version)}, revision
				<span class="num">{count(current.modRevision)}</span>.
			{:else}
				Version {count(current.version)} was written at revision
				<span class="num">{count(current.modRevision)}</span>; you edited revision
				<span class="num">{count(draft.base)}</span>.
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
				disabledReason={current === null && expiring && draft.ttl === ''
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
				common={draft.base === null ? null : draft.original}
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
{:else if saving.state === 'unknown'}
	<Banner tone="warn" role="alert" inline title="The value may have been saved">
		<p>
			{problemText(saving.error, '').text}
			{#if saving.checked === 'not_written'}
				The last check did not find the value, but the write may still be applied.
			{:else}
				Check the key before you retry.
			{/if}
		</p>
		<div class="mt-2 flex flex-wrap gap-2">
			<Button size="sm" busy={saving.checking} onclick={oncheck}>Check</Button>
			<Button size="sm" {disabledReason} onclick={onretry}>Retry</Button>
		</div>
	</Banner>
{:else if saving.state === 'failed'}
	<ErrorBanner error={saving.error} what="Not saved" />
{/if}

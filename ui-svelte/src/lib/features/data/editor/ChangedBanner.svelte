<script lang="ts">
	// Says that the open key has changed since it was read.
	import { getKey } from '$lib/api/kv';
	import { count } from '$lib/format/count';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Diff from '../value/Diff.svelte';
	import type { Changed, OpenKey } from './detail.svelte';
	import type { Draft } from './draft.svelte';
	import ThreeWay from './ThreeWay.svelte';

	type Props = {
		open: OpenKey;
		changed: Changed;
		/** The edited value; null: the key is only shown. */
		draft?: Draft | null | undefined;
	};

	let { open, changed, draft = null }: Props = $props();

	const mine = $derived(draft?.bytes ?? null);

	const shown = $derived(open.opened);
	const since = $derived(age(Math.max(0, clock.now - changed.at)));
	let comparing = $state(false);
	let error = $state.raw<unknown>(null);
	let values = $state.raw<{ before: Uint8Array; now: Uint8Array } | null>(null);

	async function compare() {
		error = null;
		values = null;
		comparing = true;
		try {
			const found = await getKey(open.key);
			if (shown === null || found === null) comparing = false;
			else values = { before: shown.value, now: found.entry.value ?? new Uint8Array() };
		} catch (reason) {
			error = reason;
		}
	}
</script>

<Banner
	tone="warn"
	role="status"
	inline
	title={changed.version === null ? 'Deleted since you opened it' : 'Changed since you opened it'}
>
	<p>
		{#if changed.version === null}
			Deleted {since} ago, at revision <span class="num">{count(changed.revision)}</span>.
		{:else}
			Version {count(changed.version)} was written {since} ago.
		{/if}
		{#if draft && shown}
			Your edit is based on version {count(shown.entry.version)}, so saving it will cause a
			conflict.
		{/if}
	</p>
	<div class="mt-1.5 flex flex-wrap gap-2">
		{#if changed.version !== null && shown?.whole}
			<Button size="sm" onclick={compare}>Show diff</Button>
		{/if}
		{#if !draft}<Button size="sm" onclick={() => open.load()}>Reload</Button>{/if}
	</div>
</Banner>
<Dialog bind:open={comparing} title="Changes" size="xl">
	{#if error !== null}
		<ErrorBanner {error} what="The new value could not be read" />
	{:else if values}
		{#if draft && mine?.ok}
			<ThreeWay common={draft.original} theirs={values.now} mine={mine.bytes} />
		{:else}
			<Diff
				before={{ name: 'the value you opened', value: values.before }}
				after={{ name: 'the stored value', value: values.now }}
			/>
		{/if}
	{/if}
</Dialog>

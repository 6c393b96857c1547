<script lang="ts">
	// What an undo would do: the keys that it skips, and those that it restores, with their values.
	import { decodeText } from '$lib/api/base64';
	import type { Undo } from '$lib/api/undo';
	import { count } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import type { Bytes } from '$lib/keys/range';
	import Button from '$lib/ui/Button.svelte';
	import { planText, skipText } from './undo';
	import UndoValues from './UndoValues.svelte';

	let { plan }: { plan: Undo } = $props();

	/** Keys of each kind that are added at a time. Each restored one takes two reads. */
	const PAGE_KEYS = 10;

	let shown = $state(PAGE_KEYS);

	const restored = $derived(plan.restore.slice(0, shown));
	const skipped = $derived(plan.skipped.slice(0, shown));
	const hidden = $derived(
		plan.restore_count + plan.skipped_count - restored.length - skipped.length
	);
	const hasMore = $derived(shown < Math.max(plan.restore.length, plan.skipped.length));
</script>

{#snippet head(key: Bytes, text: string, look: string)}
	<div class="flex flex-wrap justify-between gap-x-3">
		<KeyName bytes={key} lines={2} />
		<span class={look}>{text}</span>
	</div>
{/snippet}

<p role="status">
	{planText(plan)}
	{#if plan.skipped.some(({ reason }) => reason === 'too_large')}
		To restore a large revision in several transactions, select “Allow a revision to be partially
		undone”.
	{/if}
</p>
<ul class="divide-y divide-line text-xs" aria-label="Plan">
	{#each skipped as one (one)}
		<li class="py-2">
			{@render head(decodeText(one.key, one.key_encoding), skipText(one), 'text-warn')}
		</li>
	{/each}
	{#each restored as one (one)}
		{@const key = decodeText(one.key, one.key_encoding)}
		<li class="space-y-1 py-2">
			{#if one.deletes}
				{@render head(key, 'Delete', 'text-crit')}
			{:else}
				{@render head(key, `Restore to revision ${count(one.to)}`, 'text-ink-2')}
			{/if}
			<UndoValues {key} from={plan.revision} to={one.to} />
		</li>
	{/each}
</ul>
{#if hidden > 0}
	<p class="flex items-center gap-3 text-xs text-ink-3">
		… and {count(hidden)} more
		{#if hasMore}<Button size="sm" onclick={() => (shown += PAGE_KEYS)}>Show more</Button>{/if}
	</p>
{/if}

<script lang="ts">
	// A quota, and how full it is.
	import Pencil from '@lucide/svelte/icons/pencil';
	import Trash from '@lucide/svelte/icons/trash-2';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import type { Quota } from '$lib/api/settings';
	import { bytes } from '$lib/format/bytes';
	import { count, plural } from '$lib/format/count';
	import { SIZE } from '$lib/format/exact';
	import { formatKey } from '$lib/keys/notation';
	import { session } from '$lib/state/session.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Pill from '$lib/ui/Pill.svelte';
	import { scopeOf } from './quotas';

	type Props = { quota: Quota; onedit: () => void; onremove: () => void };

	let { quota, onedit, onremove }: Props = $props();

	const scope = $derived(scopeOf(quota.prefix));
	const isFull = $derived(quota.share >= 1);
	/** Rounded, but 100 only if the quota is full. */
	const percent = $derived(isFull ? 100 * quota.share : Math.min(100 * quota.share, 99));
	const barColor = $derived.by(() => {
		if (isFull) return '[--bar:var(--crit)]';
		return quota.nearly_full ? '[--bar:var(--warn)]' : '';
	});

	const size = $derived(
		quota.bytes_max === null
			? bytes(quota.bytes)
			: `${bytes(quota.bytes)} of ${SIZE.format(quota.bytes_max)}`
	);
	const keys = $derived(
		quota.keys_max === null
			? plural(quota.keys, 'key')
			: `${count(quota.keys)} of ${plural(quota.keys_max, 'key')}`
	);
</script>

<li class="flex items-center gap-2 py-2 text-xs">
	<div class="grid min-w-0 flex-1 items-center gap-x-6 gap-y-1.5 md:grid-cols-3">
		<div class="flex min-w-0 flex-wrap items-center gap-2">
			{#if quota.prefix.length === 0}
				<span class="text-sm font-medium">Whole store</span>
			{:else}
				<span class="num break-all" title={formatKey(quota.prefix)}>{scope}</span>
			{/if}
			{#if isFull}
				<Pill tone="crit" icon={TriangleAlert}>Full</Pill>
			{:else if quota.nearly_full}
				<Pill tone="warn" icon={TriangleAlert}>Nearly full</Pill>
			{/if}
			{#if quota.counting}<Pill tone="peer">Counting</Pill>{/if}
		</div>
		<div class="flex items-center gap-2">
			<progress class="bar {barColor}" aria-label="Usage of {scope}" value={quota.share}></progress>
			<span class="min-w-12 shrink-0 text-right num">{count(percent)}%</span>
		</div>
		<p class="num text-ink-2">{size}, {keys}{quota.counting ? ' so far' : ''}</p>
	</div>
	{#if session.may('operator')}
		<IconButton icon={Pencil} label="Edit the quota for {scope}" onclick={onedit} />
		<IconButton icon={Trash} label="Remove the quota for {scope}" onclick={onremove} />
	{/if}
</li>

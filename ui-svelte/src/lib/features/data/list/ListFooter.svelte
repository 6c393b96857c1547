<script lang="ts">
	// The position in the list, as far as it is known.
	import ArrowDownToLine from '@lucide/svelte/icons/arrow-down-to-line';
	import ArrowUpToLine from '@lucide/svelte/icons/arrow-up-to-line';
	import RefreshCw from '@lucide/svelte/icons/refresh-cw';
	import { count } from '$lib/format/count';
	import { nameBelow, shorten } from '$lib/keys/shorten';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Kbd from '$lib/ui/Kbd.svelte';
	import type { KeyList } from './list.svelte';

	type Props = {
		list: KeyList;
		seen: { from: number; to: number };
		onstart: () => void;
		onend: () => void;
		onrefresh: () => void;
	};

	let { list, seen, onstart, onend, onrefresh }: Props = $props();

	/** The length of a key that marks the position. */
	const NEAR_CHARACTERS = 24;

	const first = $derived(list.rows[seen.from]);
	const near = $derived(first ? shorten(nameBelow(first.key, list.prefix), NEAR_CHARACTERS) : '');
	const isOutdated = $derived(list.source !== null && (list.newest ?? 0) > list.source.revision);
	const HINTS = [
		['j', 'k', 'move'],
		['Enter', 'open'],
		['e', 'edit'],
		['x', 'select'],
		['Delete', 'delete']
	] as const;
</script>

<footer class="flex items-center gap-3 border-t border-line px-3 py-1.5 text-xs text-ink-3">
	<p data-testid="where" class="min-w-0 flex-1 truncate">
		{#if first === undefined}
			{list.error === null ? 'No rows' : ''}
		{:else if list.offset !== null}
			Rows <b class="num font-medium text-ink"
				>{count(list.offset + seen.from + 1)}–{count(
					list.offset + Math.min(seen.to, list.rows.length)
				)}</b
			>
		{:else}
			Rows near <b class="num font-medium text-ink">{near}</b>
		{/if}
		{#if list.total.state === 'known' && first !== undefined}
			of <b class="num font-medium text-ink">{count(list.total.count)}</b>
		{:else if list.total.state === 'counting' && first !== undefined}
			of … (counting)
		{:else if list.total.state === 'unknown' && first !== undefined}
			(total unknown)
		{/if}
	</p>
	<span class="hidden items-center gap-2 @3xl:flex" aria-hidden="true">
		{#each HINTS as hint (hint.at(-1))}
			<span class="flex items-center gap-1">
				{#each hint.slice(0, -1) as keys (keys)}<Kbd {keys} />{/each}
				{hint.at(-1)}
			</span>
		{/each}
	</span>
	<span class="flex items-center gap-1">
		<IconButton
			icon={RefreshCw}
			label={isOutdated ? 'Refresh (a newer revision is available)' : 'Refresh'}
			class={isOutdated
				? 'relative after:absolute after:top-0.5 after:right-0 after:size-1.5 after:rounded-full after:bg-accent'
				: ''}
			onclick={onrefresh}
		/>
		<IconButton icon={ArrowUpToLine} label="Go to the first key" onclick={onstart} />
		<IconButton icon={ArrowDownToLine} label="Go to the last key" onclick={onend} />
	</span>
</footer>

<script lang="ts">
	import Pencil from '@lucide/svelte/icons/pencil';
	import Plus from '@lucide/svelte/icons/plus';
	import Trash2 from '@lucide/svelte/icons/trash-2';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import { clockTime } from '$lib/format/time';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { valuePreview } from '$lib/keys/preview';
	import { dataHref } from '$lib/keys/url';
	import type { FeedRow } from './feed.svelte';

	let { row }: { row: FeedRow } = $props();

	const look = $derived.by(() => {
		if (row.kind === 'delete') return { icon: Trash2, text: 'Deleted', tone: 'text-crit' };
		if (row.kind === 'put' && row.entry.version > 1) {
			return { icon: Pencil, text: 'Modified', tone: 'text-ink-2' };
		}
		return { icon: Plus, text: 'Created', tone: 'text-ok' };
	});
</script>

<div
	class="grid h-full grid-cols-[4.25rem_0.875rem_minmax(0,1fr)] items-center gap-x-3 border-b border-line/70 px-3 text-xs sm:grid-cols-[4.25rem_4.5rem_5.5rem_minmax(0,1.4fr)_minmax(0,1fr)_4rem]"
>
	<span class="num text-ink-3">{clockTime(row.at)}</span>
	{#if row.kind === 'gap'}
		<span class="col-span-2 flex items-center gap-1.5 text-warn sm:col-span-5">
			<TriangleAlert class="size-3.5 shrink-0" aria-hidden="true" />
			Revisions <span class="num">{count(row.from)}–{count(row.to)}</span> were compacted or are too large
			to show
		</span>
	{:else}
		<span class="num text-ink-3 max-sm:hidden">{count(row.revision)}</span>
		<span class={`flex items-center gap-1.5 ${look.tone}`}>
			<look.icon class="size-3.5 shrink-0" aria-hidden="true" /><span class="max-sm:sr-only"
				>{look.text}</span
			>
		</span>
		<a href={dataHref({ key: row.key })} class="min-w-0 hover:underline" tabindex="-1"
			><KeyName bytes={row.key} lines={2} /></a
		>
		<span class="truncate num whitespace-pre text-ink-2 max-sm:hidden"
			>{row.kind === 'put' ? valuePreview(row.entry) : ''}</span
		>
		<span class="text-right num text-ink-3 max-sm:hidden"
			>{row.kind === 'put' ? bytes(row.entry.size) : ''}</span
		>
	{/if}
</div>

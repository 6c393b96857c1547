<!-- One value of a node, in a table cell or a card. Unknown values are shown as such. -->
<script lang="ts">
	import type { Node } from '$lib/api/types';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import { age, duration } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { percent, uptime, type ColumnId } from './table';

	let { node, column }: { node: Node; column: ColumnId } = $props();

	const runs = $derived(node.pid !== null);
	/** Shown for a missing value: a dash if no process runs, or else "unknown". */
	const missing = $derived(runs ? 'unknown' : '–');
	const cpu = $derived(percent(node.cpu));
</script>

{#snippet figure(value: number | null, text: (value: number) => string, absent: string)}
	{#if value === null}<span class="text-ink-3">{absent}</span>{:else}<span class="num"
			>{text(value)}</span
		>{/if}
{/snippet}

{#if column === 'lag'}
	{#if node.role === 'leader' && node.lag === 0}
		<span class="text-ink-3">–</span>
	{:else}
		{@render figure(node.lag, count, 'unknown')}
	{/if}
{:else if column === 'heartbeat'}
	{@render figure(node.probe_rtt_ms, duration, missing)}
{:else if column === 'cpu'}
	{#if cpu === null}
		<span class="text-ink-3">{missing}</span>
	{:else}
		<span class="inline-flex items-center gap-2">
			<span class="h-1 w-10 overflow-hidden rounded-full bg-inset max-xl:hidden" aria-hidden="true">
				<span class="block h-full rounded-full bg-peer" style:width="{Math.min(cpu, 100)}%"></span>
			</span>
			<span class="num xl:w-9 xl:text-right">{cpu}%</span>
		</span>
	{/if}
{:else if column === 'memory'}
	{@render figure(node.rss, bytes, missing)}
{:else if column === 'disk'}
	{@render figure(node.disk, bytes, 'unknown')}
	{#if node.disk_low}<span class="ml-1 text-xs font-medium text-warn">low</span>{/if}
{:else if column === 'uptime'}
	{@render figure(uptime(node, clock.now), age, missing)}
{/if}

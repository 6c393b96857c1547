<script lang="ts">
	import type { Node } from '$lib/api/types';
	import { count } from '$lib/format/count';
	import { BREAK_AT, lane, laneEnd } from './lane';

	interface Props {
		node: Node;
		/** The last index of the longest log. */
		head: number | null;
		/** The last index known to be committed. */
		committed: number | null;
		/** The number of entries that the lane shows. */
		window: number;
		/** The last known end of the log of a node that does not respond. */
		lastEnd?: number | null;
	}
	let { node, head, committed, window, lastEnd = null }: Props = $props();

	const end = $derived(laneEnd(node, head, lastEnd));
	const offline = $derived(node.last_log === null);
	const shown = $derived(lane({ end, head, committed, window }));
	const isLeader = $derived(node.role === 'leader' && node.lag === 0);
	const solid = $derived(
		offline
			? 'bg-line-strong'
			: isLeader
				? 'bg-accent'
				: node.membership === 'learner' || node.membership === 'standby'
					? 'bg-learn'
					: 'bg-peer'
	);
	const text = $derived.by(() => {
		if (shown === null || end === null || head === null) return 'Log position unknown';
		const at = `Log of ${node.id} ${offline ? 'was last known to end at' : 'ends at'} ${count(end)} of ${count(head)}`;
		if (committed === null) return `${at}; the commit index is unknown`;
		const open = end - committed;
		return open > 0 ? `${at}, the last ${count(open)} not yet committed` : `${at}, all committed`;
	});
</script>

{#if shown}
	<div
		role="img"
		aria-label={text}
		title={text}
		class="lane relative h-2.5 min-w-16 overflow-hidden rounded-sm bg-inset {offline
			? 'opacity-70'
			: ''}"
	>
		<div
			class="lane-part absolute inset-y-0 left-0 rounded-l-sm {solid}"
			style:width="{shown.committed}%"
		></div>
		{#if shown.appended > shown.committed}
			<div
				class="hatch lane-part absolute inset-y-0"
				style:left="{shown.committed}%"
				style:width="{shown.appended - shown.committed}%"
			></div>
		{/if}
		{#if shown.broken && shown.appended > BREAK_AT}
			<div class="absolute inset-y-0 w-[5px] -skew-x-12 bg-surface" style:left="{BREAK_AT}%"></div>
		{/if}
	</div>
{:else}
	<!-- An empty lane would mean that every entry is missing. -->
	<p class="text-xs text-ink-3">{text}</p>
{/if}

<style>
	/* Forced colors remove fills. */
	@media (forced-colors: active) {
		.lane {
			border: 1px solid CanvasText;
		}
		.lane-part {
			border-right: 3px solid CanvasText;
		}
	}
</style>

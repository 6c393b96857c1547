<script lang="ts">
	// The labels below a chart, at round times. They move with the data.
	import { timeTicks } from './scale';

	let { from, to }: { from: number; to: number } = $props();

	/** The least distance between two labels, in pixels. */
	const SPACING = 72;
	/** Half of the widest label. One that is closer to an edge would stick out. */
	const MARGIN = 20;

	let width = $state(0);
	const placed = $derived(
		timeTicks(from, to, Math.max(1, width / SPACING))
			.map((tick) => ({ ...tick, x: ((tick.t - from) / (to - from)) * width }))
			.filter(({ x }) => x >= MARGIN && x <= width - MARGIN)
	);
</script>

<div bind:clientWidth={width} class="relative h-5.5 num text-2xs text-ink-3" aria-hidden="true">
	{#each placed as { t, label, x } (t)}
		<span class="absolute top-0 flex -translate-x-1/2 flex-col items-center" style:left="{x}px">
			<span class="mb-0.5 h-1 border-l border-line"></span>
			{label}
		</span>
	{/each}
</div>

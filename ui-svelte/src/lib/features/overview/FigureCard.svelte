<script lang="ts">
	import Spark from '$lib/charts/Spark.svelte';
	import type { ChartTone } from '$lib/charts/tones';

	interface Props {
		title: string;
		/** null: unknown. */
		value: string | null;
		unit?: string;
		sub: string;
		subTone?: 'plain' | 'warn' | 'crit';
		/** Whether the value is out of date. */
		old?: boolean;
		values: Float64Array;
		tone: ChartTone;
	}
	let {
		title,
		value,
		unit = '',
		sub,
		subTone = 'plain',
		old = false,
		values,
		tone
	}: Props = $props();

	const TONES = {
		plain: 'text-ink-3',
		warn: 'font-medium text-warn',
		crit: 'font-medium text-crit'
	};
</script>

<section class="flex min-w-0 flex-col overflow-hidden card" aria-label={title}>
	<div class="px-4 pt-3.5">
		<h2 class="text-xs font-medium text-ink-3">{title}</h2>
		<div
			class="mt-1 num text-2xl font-medium tracking-tight whitespace-nowrap max-sm:text-xl {old
				? 'text-ink-3'
				: ''}"
		>
			{#if value === null}<span class="text-ink-3" title="Unknown">–</span>{:else}{value}<span
					class="text-sm text-ink-3">{unit}</span
				>{/if}
		</div>
		<div class="mt-0.5 text-xs {TONES[subTone]}">{sub}</div>
	</div>
	<div class="mt-auto pt-1.5 {old ? 'opacity-60' : ''}"><Spark {values} {tone} /></div>
</section>

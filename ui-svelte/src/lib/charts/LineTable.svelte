<script lang="ts">
	import { clockTime } from '$lib/format/time';
	import { sampled } from './scale';
	import type { LineSeries } from './series';

	interface Props {
		title: string;
		t: Float64Array;
		series: LineSeries[];
		unit: string;
		format: (value: number) => string;
		height: number;
	}
	let { title, t, series, unit, format, height }: Props = $props();

	const rows = $derived(sampled(t));
	const cell = (one: LineSeries, row: number) => {
		const found = one.values[row];
		return found === undefined || Number.isNaN(found) ? 'unknown' : format(found);
	};
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div
	class="mt-2 overflow-y-auto text-xs"
	style:height="{height - 2}px"
	tabindex="0"
	role="region"
	aria-label="{title}, as a table"
>
	<table class="w-full">
		<caption class="sr-only">{title} per second, newest first</caption>
		<thead class="sticky top-0 bg-surface text-ink-3">
			<tr>
				<th scope="col" class="py-1 text-left font-medium">Time</th>
				{#each series as one (one.label)}
					<th scope="col" class="py-1 pl-3 text-right font-medium"
						>{one.label}{unit ? `, ${unit}` : ''}</th
					>
				{/each}
			</tr>
		</thead>
		<tbody>
			{#each rows as row (t[row])}
				<tr class="border-t border-line" data-t={t[row]}>
					<th scope="row" class="py-0.5 text-left num font-normal text-ink-2"
						>{clockTime(t[row])}</th
					>
					{#each series as one (one.label)}
						<td class="py-0.5 pl-3 text-right num">{cell(one, row)}</td>
					{/each}
				</tr>
			{/each}
		</tbody>
	</table>
</div>

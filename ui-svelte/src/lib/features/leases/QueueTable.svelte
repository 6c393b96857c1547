<!-- Locks and elections, each with its holder and its waiters. -->
<script lang="ts">
	import { count } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import type { Queue } from './queues';

	let { queues }: { queues: readonly Queue[] } = $props();
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label="Locks and elections" tabindex="0" class="overflow-x-auto">
	<table class="w-full text-sm">
		<thead class="text-xs text-ink-3">
			<tr class="border-t border-line bg-inset/50">
				<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Name</th>
				<th scope="col" class="px-3 text-left font-medium">Holder</th>
				<th scope="col" class="px-3 text-right font-medium">Fencing token</th>
				<th scope="col" class="px-3 pr-4 text-right font-medium">Waiters</th>
			</tr>
		</thead>
		<tbody>
			{#each queues as { name, candidates } (display(name).text)}
				{@const holder = candidates[0]}
				<tr class="h-10 border-t border-line">
					<th scope="row" class="max-w-60 pr-3 pl-4 text-left font-normal"
						><KeyName bytes={name} /></th
					>
					<td class="px-3 whitespace-nowrap">
						{#if holder && holder.value.length > 0}
							<span class="num">{display(holder.value.subarray(0, 60)).text}</span>
							<span class="text-ink-3">by</span>
						{/if}
						<span class="num text-ink-2">{holder?.lease}</span>
					</td>
					<td class="px-3 text-right num">{count(holder?.token)}</td>
					<td class="px-3 pr-4 text-right num">{count(candidates.length - 1)}</td>
				</tr>
			{/each}
		</tbody>
	</table>
</div>

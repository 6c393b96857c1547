<!-- Locks and elections, each with its holder and its waiters. -->
<script lang="ts">
	import type { Lease } from '$lib/api/leases';
	import { count } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId } from '$lib/keys/range';
	import Candidate from './Candidate.svelte';
	import type { Queue } from './queues';

	let { queues, leases }: { queues: readonly Queue[]; leases: readonly Lease[] } = $props();

	const WAITERS_MAX = 3;
	/** On a phone, each cell is a line of its own, labeled with the name of its column. */
	const CELL =
		'px-4 py-1 before:float-left before:-ml-24 before:font-sans before:text-xs/5 before:text-ink-3 max-sm:block max-sm:pl-28 max-sm:before:content-[attr(data-label)] sm:px-3';
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label="Locks and elections" tabindex="0" class="overflow-x-auto">
	<table class="w-full text-sm max-sm:block">
		<thead class="text-xs text-ink-3 max-sm:sr-only">
			<tr class="border-t border-line bg-inset/50">
				<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Name</th>
				<th scope="col" class="px-3 text-left font-medium">Holder</th>
				<th scope="col" class="px-3 text-right font-medium">Fencing token</th>
				<th scope="col" class="px-3 pr-4 text-left font-medium">Waiters</th>
			</tr>
		</thead>
		<tbody class="max-sm:block">
			{#each queues as { name, candidates } (keyId(name))}
				{@const [holder, ...waiters] = candidates}
				<tr class="border-t border-line max-sm:block max-sm:py-2 sm:h-10">
					<th scope="row" class="pr-3 pl-4 text-left font-normal max-sm:block sm:max-w-60"
						><KeyName bytes={name} lines={2} /></th
					>
					<td data-label="Holder" class={CELL}
						>{#if holder}{#key holder.token}<Candidate
									{name}
									candidate={holder}
									{leases}
								/>{/key}{/if}</td
					>
					<td data-label="Fencing token" class="{CELL} num sm:text-right">{count(holder?.token)}</td
					>
					<td data-label="Waiters" class={CELL}>
						{#each waiters.slice(0, WAITERS_MAX) as candidate (candidate.token)}<Candidate
								{name}
								{candidate}
								{leases}
							/>{:else}<span class="text-ink-3">none</span>{/each}
						{#if waiters.length > WAITERS_MAX}<span class="text-xs text-ink-3"
								>and {count(waiters.length - WAITERS_MAX)} more</span
							>{/if}
					</td>
				</tr>
			{/each}
		</tbody>
	</table>
</div>

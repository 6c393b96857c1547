<!-- Shows the result of a dry run as the server returned it. -->
<script lang="ts">
	import type { DryRun } from '$lib/api/types';
	import { sentence } from '$lib/format/sentence';
	import { live } from '$lib/live/cluster.svelte';
	import { margin } from './availability';
	import Ban from '@lucide/svelte/icons/ban';
	import Crown from '@lucide/svelte/icons/crown';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';

	type Props = {
		dry: DryRun;
		/** The title of the second column: `After`, or `While node1 is down`. */
		after?: string | undefined;
		/** A sentence about the transfer of leadership; shown only if there is one. */
		moves?: string | undefined;
	};

	let { dry, after = 'After', moves = 'Leadership will be transferred first' }: Props = $props();

	const names = $derived(live.nodes.map((node) => node.id));
	const toSentence = (text: string) => sentence(text, names);
	const rows = $derived.by(() => {
		const { effect } = dry;
		if (!effect) return [];
		const spare = (online: number, needed: number) =>
			margin(online, needed)?.toString() ?? 'quorum lost';
		return [
			{ label: 'Voters', now: `${effect.voters_before}`, then: `${effect.voters_after}` },
			{ label: 'Online', now: `${effect.online_before}`, then: `${effect.online_after}` },
			{ label: 'Quorum', now: `${effect.needed_before}`, then: `${effect.needed_after}` },
			{
				label: 'Failures tolerated',
				now: spare(effect.online_before, effect.needed_before),
				then: spare(effect.online_after, effect.needed_after)
			}
		];
	});
	const lost = $derived(dry.effect !== null && dry.effect.online_after < dry.effect.needed_after);
</script>

<div class="space-y-4">
	{#if !dry.allowed}
		<p
			class="flex items-start gap-2.5 rounded-ctl border border-crit-line bg-crit-soft px-3 py-2.5 text-sm"
			role="alert"
		>
			<Ban class="mt-0.5 size-4 shrink-0 text-crit" aria-hidden="true" />
			<span>
				<span class="font-medium text-crit">Rejected.</span>
				{dry.reason ? toSentence(dry.reason) : 'No reason was given'}
			</span>
		</p>
	{/if}
	{#each dry.warnings as warning, at (at)}
		<p
			class="flex items-start gap-2.5 rounded-ctl border border-warn-line bg-warn-soft px-3 py-2.5 text-sm"
		>
			<TriangleAlert class="mt-0.5 size-4 shrink-0 text-warn" aria-hidden="true" />
			<span><span class="sr-only">Warning: </span>{toSentence(warning)}</span>
		</p>
	{/each}
	{#if dry.effect?.moves_leadership && dry.allowed}
		<p class="flex items-start gap-2.5 text-sm text-ink-2">
			<Crown class="mt-0.5 size-4 shrink-0 text-accent" aria-hidden="true" />
			{moves}
		</p>
	{/if}
	{#if dry.effect}
		<table class="w-full text-sm">
			<caption class="pb-1.5 text-left text-xs text-ink-3">Effect on the quorum</caption>
			<thead class="text-xs text-ink-3">
				<tr class="border-b border-line">
					<th scope="col" class="py-1 text-left font-medium"
						><span class="sr-only">Property</span></th
					>
					<th scope="col" class="w-16 py-1 text-right font-medium sm:w-24">Now</th>
					<th scope="col" class="w-28 py-1 text-right font-medium sm:w-36">{after}</th>
				</tr>
			</thead>
			<tbody>
				{#each rows as row (row.label)}
					{@const changed = row.now !== row.then}
					<tr class="border-b border-line last:border-0">
						<th scope="row" class="py-1.5 text-left font-normal text-ink-2">{row.label}</th>
						<td class="py-1.5 text-right num text-ink-2">{row.now}</td>
						<td
							class="py-1.5 text-right num {changed
								? lost && row.label !== 'Voters'
									? 'font-semibold text-crit'
									: 'font-semibold text-ink'
								: 'text-ink-2'}">{row.then}</td
						>
					</tr>
				{/each}
			</tbody>
		</table>
	{:else}
		<p class="text-sm text-ink-2">
			The effect on the quorum is unknown because no node is responding.
		</p>
	{/if}
	{#if dry.steps.length > 0}
		<div>
			<h3 class="pb-1.5 text-xs text-ink-3">Steps</h3>
			<ol class="space-y-1 text-sm text-ink-2">
				{#each dry.steps as step, at (at)}
					<li class="flex gap-2.5">
						<span class="w-4 text-right num text-ink-3">{at + 1}</span>{sentence(step)}
					</li>
				{/each}
			</ol>
		</div>
	{/if}
</div>

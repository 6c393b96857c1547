<script lang="ts">
	// The requests of the last minute to all nodes, by user, prefix and address.
	import { untrack } from 'svelte';
	import { getUsage, type Usage } from '$lib/api/usage';
	import { bytes } from '$lib/format/bytes';
	import { rate } from '$lib/format/count';
	import { toBytes } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Card from '$lib/ui/Card.svelte';
	import { perSecond } from './sums';

	const POLL_EVERY_MS = 5_000;
	const SHOWN = 15;
	const KINDS = [
		['users', 'user'],
		['prefixes', 'prefix'],
		['addresses', 'address']
	] as const;

	let nodes = $state.raw<Usage[]>([]);

	const responding = $derived(
		live.nodes.flatMap(({ id, role }) => (role === null ? [] : [id])).join(' ')
	);

	$effect(() => {
		const [names, request] = [responding.split(' ').filter(Boolean), new AbortController()];
		const poll = async () => {
			if (document.hidden || live.paused) return;
			const asked = await Promise.allSettled(names.map((name) => getUsage(name, request.signal)));
			if (request.signal.aborted) return;
			nodes = asked.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : []));
		};
		void untrack(poll);
		const timer = setInterval(() => void poll(), POLL_EVERY_MS);
		return () => {
			clearInterval(timer);
			request.abort();
		};
	});
</script>

<div class="grid gap-4 xl:grid-cols-3">
	{#each KINDS as [kind, name] (kind)}
		<Card
			flush
			title="Load by {name}"
			sub="last minute, {nodes.length} of {live.nodes.length} nodes"
		>
			<table class="w-full table-fixed text-xs">
				<thead class="text-ink-3">
					<tr class="border-t border-line bg-inset/50">
						<th scope="col" class="py-1.5 pl-4 text-left font-medium capitalize">{name}</th>
						<th scope="col" class="w-20 text-right font-medium">Requests/s</th>
						<th scope="col" class="w-16 text-right font-medium">Errors/s</th>
						<th scope="col" class="w-22 pr-4 text-right font-medium">Bytes/s</th>
					</tr>
				</thead>
				<tbody>
					{#each perSecond(nodes, kind).slice(0, SHOWN) as one (one.name)}
						<tr class="h-9 border-t border-line num">
							<th scope="row" class="truncate pl-4 text-left font-medium" title={one.name}>
								{#if kind === 'prefixes' && one.name !== ''}<KeyName
										bytes={toBytes(one.name)}
									/>{:else}{one.name || '(all keys)'}{/if}
							</th>
							<td class="text-right">{rate(one.requests)}</td>
							<td class="text-right {one.errors > 0 ? 'text-crit' : ''}">{rate(one.errors)}</td>
							<td class="pr-4 text-right"
								>{bytes(Math.round(one.received_bytes + one.sent_bytes))}</td
							>
						</tr>
					{:else}
						<tr class="h-9 border-t border-line"
							><td colspan="4" class="px-4 text-ink-3">No requests</td></tr
						>
					{/each}
				</tbody>
			</table>
		</Card>
	{/each}
</div>

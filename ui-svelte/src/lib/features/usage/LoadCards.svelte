<script lang="ts">
	// The requests of the last minute to all nodes, by user, prefix and address.
	import { getUsage, type ConsumerKind, type Usage } from '$lib/api/usage';
	import { bytes } from '$lib/format/bytes';
	import { rate } from '$lib/format/count';
	import { toBytes } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import { POLL_EVERY_MS } from './quotas';
	import { perSecond } from './sums';

	const SHOWN = 15;
	const KINDS = [
		['users', 'user'],
		['prefixes', 'prefix'],
		['addresses', 'address']
	] as const;

	const responding = $derived(
		live.nodes.flatMap(({ id, role }) => (role === null ? [] : [id])).join(' ')
	);

	const usage = new Resource(load, { everyMs: POLL_EVERY_MS }).follow();

	/** Returns the usage of the nodes that answer. Fails if none does. */
	async function load(signal: AbortSignal): Promise<Usage[]> {
		const names = responding.split(' ').filter(Boolean);
		const asked = await Promise.allSettled(names.map((name) => getUsage(name, signal)));
		const answers = asked.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : []));

		const [first] = asked;
		if (answers.length === 0 && first?.status === 'rejected') throw first.reason;
		return answers;
	}

	function emptyText(kind: ConsumerKind, nodes: readonly Usage[]): string {
		if (nodes.length === 0) return 'No node has reported yet';
		if (kind === 'users') return 'No requests from users';

		const seesAll = kind === 'addresses' || session.may('read', ALL_KEYS);
		return seesAll ? 'No requests' : 'Only prefixes that you may read are visible to you';
	}
</script>

<Loaded resource={usage} what="The load">
	{#snippet children(nodes)}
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
									><td colspan="4" class="px-4 text-ink-3">{emptyText(kind, nodes)}</td></tr
								>
							{/each}
						</tbody>
					</table>
				</Card>
			{/each}
		</div>
	{/snippet}
</Loaded>

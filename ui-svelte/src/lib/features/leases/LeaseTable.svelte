<!-- Leases with their remaining time and their first keys. -->
<script lang="ts">
	import type { Lease } from '$lib/api/leases';
	import { duration } from '$lib/format/duration';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId } from '$lib/keys/range';
	import { dataHref } from '$lib/keys/url';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';

	type Props = { leases: readonly Lease[]; onrevoke: (lease: Lease) => void };

	let { leases, onrevoke }: Props = $props();

	/** Keys to show in a row. */
	const KEYS_MAX = 3;
</script>

<!-- A scrollable region must be focusable. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label="Leases" tabindex="0" class="relative overflow-x-auto">
	<!-- On a phone, the keys of a lease have a line of their own. -->
	<table class="w-full text-sm max-sm:block">
		<thead class="text-xs text-ink-3 max-sm:sr-only">
			<tr class="border-t border-line bg-inset/50">
				<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Lease</th>
				<th scope="col" class="px-3 text-right font-medium">Remaining</th>
				<th scope="col" class="px-3 text-right font-medium max-sm:hidden">TTL</th>
				<th scope="col" class="px-3 text-left font-medium">Keys</th>
				<th scope="col" class="px-3 pr-4"><span class="sr-only">Actions</span></th>
			</tr>
		</thead>
		<tbody class="max-sm:block">
			{#each leases as lease (lease.id)}
				<tr
					class="grid-cols-[1fr_auto_auto] items-center border-t border-line max-sm:grid max-sm:pt-2 sm:h-10"
				>
					<th scope="row" class="pr-3 pl-4 text-left num font-normal">{lease.id}</th>
					<td class="px-3 text-right num whitespace-nowrap">{duration(lease.remaining * 1000)}</td>
					<td class="px-3 text-right num whitespace-nowrap max-sm:hidden"
						>{duration(lease.ttl * 1000)}</td
					>
					<td class="order-last col-span-3 min-w-0 px-4 py-1.5 sm:max-w-80 sm:px-3">
						{#each lease.keys.slice(0, KEYS_MAX) as key (keyId(key))}
							<a href={dataHref({ key })} class="block hover:underline"
								><KeyName bytes={key} lines={2} /></a
							>
						{:else}
							<span class="text-ink-3">none</span>
						{/each}
						{#if lease.more || lease.keys.length > KEYS_MAX}
							<span class="text-xs text-ink-3">and more</span>
						{/if}
					</td>
					<td class="pr-4 text-right sm:pl-3">
						<Button
							size="sm"
							disabledReason={lease.keys.every((key) => session.may('write', { key }))
								? null
								: 'You do not have permission to delete the keys of this lease'}
							aria-label={`Revoke ${lease.id}`}
							onclick={() => onrevoke(lease)}>Revoke</Button
						>
					</td>
				</tr>
			{/each}
		</tbody>
	</table>
</div>

<!-- The holder of a lock or a waiter: its user and its lease, and since when it is in the queue. -->
<script lang="ts">
	import { onMount } from 'svelte';
	import { history, type Version } from '$lib/api/kv';
	import type { Candidate, Lease } from '$lib/api/leases';
	import { display } from '$lib/format/key';
	import { equal, type Bytes } from '$lib/keys/range';
	import Age from '$lib/ui/Age.svelte';

	type Props = { name: Bytes; candidate: Candidate; leases: readonly Lease[] };

	let { name, candidate, leases }: Props = $props();

	/** The first version of its key. */
	let first = $state.raw<Version | undefined>();

	onMount(async () => {
		const { lease, token } = candidate;
		const lockKeys = leases.find(({ id }) => id === lease)?.lockKeys;
		const key = lockKeys?.find(({ queue }) => equal(queue, name))?.key;
		// Without its history, only the lease is shown.
		const found = key && (await history(key, { limit: 1, before: token + 1 }).catch(() => null));
		first = found?.versions[0];
	});
</script>

<div class="sm:whitespace-nowrap">
	{#if candidate.value.length > 0}
		<span class="num">{display(candidate.value.subarray(0, 60)).text}</span>
	{/if}
	{#if first?.user}<span class="font-medium">{first.user}</span>{/if}
	<span class="num text-xs text-ink-2">{candidate.lease}</span>
	{#if first?.time}<span class="text-xs text-ink-3">for <Age at={first.time} /></span>{/if}
</div>

<script lang="ts">
	// When a version of a key was written, and by whom.
	import { history, type Consistency } from '$lib/api/kv';
	import { dateTime } from '$lib/format/time';
	import type { Bytes } from '$lib/keys/range';
	import Age from '$lib/ui/Age.svelte';

	let { key, revision, read }: { key: Bytes; revision: number; read: Consistency } = $props();

	// The value is still useful without this line, so a failure is not reported as an error.
	const version = $derived(
		history(key, { limit: 1, before: revision + 1, consistency: read }).then(
			({ versions }) => versions[0],
			() => undefined
		)
	);
</script>

<p class="mb-1 min-h-4 text-xs text-ink-2" data-testid="last-change">
	{#await version then found}
		{#if found?.time}
			Changed <Age at={found.time} class="font-sans!" /> ago
			{#if found.user}by <b class="font-medium wrap-anywhere text-ink">{found.user}</b>{/if}
			<span class="whitespace-nowrap text-ink-3">({dateTime(found.time)})</span>
		{:else}
			The time of the last change is not available.
		{/if}
	{/await}
</p>

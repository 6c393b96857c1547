<!-- Moves between the pages of a table, if it has more than one. -->
<script lang="ts">
	import { count } from '$lib/format/count';
	import Button from '$lib/ui/Button.svelte';

	/** `page` counts from 0. */
	type Props = { page: number; perPage: number; total: number; what: string };

	let { page = $bindable(), perPage, total, what }: Props = $props();

	const last = $derived(Math.max(0, Math.ceil(total / perPage) - 1));

	$effect(() => {
		if (page > last) page = last;
	});
</script>

{#if last > 0}
	<span class="num text-xs text-ink-3">
		{count(page * perPage + 1)}–{count(Math.min(total, (page + 1) * perPage))} of {count(total)}
	</span>
	<Button
		size="sm"
		data-repeats
		aria-label="Previous {what}"
		disabledReason={page === 0 ? 'This is the first page' : null}
		onclick={() => (page -= 1)}>Previous</Button
	>
	<Button
		size="sm"
		data-repeats
		aria-label="Next {what}"
		disabledReason={page === last ? 'This is the last page' : null}
		onclick={() => (page += 1)}>Next</Button
	>
{/if}

<script lang="ts">
	// Asks for confirmation before invalid JSON or YAML is saved.
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import type { FailedCheck } from './draft.svelte';

	let { check, onsave }: { check: FailedCheck; onsave: () => void } = $props();

	const { syntax, error } = $derived(check);
</script>

<Banner
	tone="warn"
	role="alert"
	inline
	title={error ? `Not saved: this is not valid ${syntax}` : 'Not saved'}
>
	{#if error}
		Line <span class="num">{error.line}</span>: {error.message}
	{:else}
		The syntax could not be checked, because the {syntax} parser failed to load.
	{/if}
	{#snippet actions()}<Button size="sm" onclick={onsave}>Save anyway</Button>{/snippet}
</Banner>

<script lang="ts">
	// Asks before a text is saved that should be JSON and is not.
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import type { JsonError } from '../value/json';

	let { error, onsave }: { error: JsonError; onsave: () => void } = $props();
</script>

<Banner tone="warn" role="alert" inline title="Not saved: this is not valid JSON">
	Line <span class="num">{error.line}</span>: {error.message}
	{#snippet actions()}<Button size="sm" onclick={onsave}>Save as plain text</Button>{/snippet}
</Banner>

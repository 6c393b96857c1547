<!-- The server's advice on a finding. The server puts commands between backticks. -->
<script lang="ts">
	import { sentence } from '$lib/format/sentence';

	let { text }: { text: string } = $props();

	const parts = $derived(`${sentence(text)}.`.split('`'));
</script>

<p class="mt-0.5 break-words text-ink-2">
	{#each parts as part, index (index)}
		{#if index % 2 === 1}<code class="rounded bg-inset px-1 num text-xs">{part}</code
			>{:else}{part}{/if}
	{/each}
</p>

<script lang="ts">
	// When a key with a time to live expires.
	import Timer from '@lucide/svelte/icons/timer';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';

	let { deadline }: { deadline: number } = $props();

	const left = $derived(deadline - clock.now);
</script>

<p class="mt-2 flex items-center gap-x-1.5 text-xs text-ink-2" data-testid="deadline">
	<Timer class="size-3.5 text-ink-3" aria-hidden="true" />
	{#if left > 0}Expires in <span class="num">{age(left)}</span>{:else}Expired{/if}
</p>

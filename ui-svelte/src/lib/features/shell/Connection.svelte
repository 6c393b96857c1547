<script lang="ts">
	import { live } from '$lib/live/cluster.svelte';

	const LOOK = {
		connecting: { word: 'Connecting', dot: 'bg-peer', ring: '' },
		live: { word: 'Live', dot: 'bg-ok', ring: 'bg-ok' },
		delayed: { word: 'Delayed', dot: 'bg-warn', ring: '' },
		reconnecting: { word: 'Reconnecting', dot: 'bg-warn', ring: '' },
		offline: { word: 'Offline', dot: 'bg-crit', ring: '' }
	};

	const look = $derived(LOOK[live.connection]);
	const word = $derived(
		live.connection === 'reconnecting' ? `Reconnecting (${live.attempt})` : look.word
	);
</script>

<span class="inline-flex items-center gap-2 text-xs whitespace-nowrap text-ink-2">
	<span class="relative grid size-2 place-items-center" aria-hidden="true">
		{#if look.ring}
			<span class="absolute size-3.5 rounded-full opacity-25 {look.ring}"></span>
		{/if}
		<span class="mark size-2 rounded-full {look.dot}"></span>
	</span>
	<span class="sr-only">Connection:</span>
	{word}
</span>

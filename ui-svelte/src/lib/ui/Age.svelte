<script lang="ts">
	import { age } from '$lib/format/duration';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';

	type Props = {
		/** The time, by the server's clock. */
		at: number | null;
		class?: string | undefined;
	};

	let { at, class: extra = '' }: Props = $props();
</script>

{#if at === null}
	<span class={extra}>unknown</span>
{:else}
	<time class={`num ${extra}`} datetime={new Date(at).toISOString()} title={dateTime(at)}
		>{age(clock.now - at)}</time
	>
{/if}

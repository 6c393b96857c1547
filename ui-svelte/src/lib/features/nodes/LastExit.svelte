<!-- The last unexpected exit of a node's process, with its last log lines. -->
<script lang="ts">
	import type { Exit } from '$lib/api/types';
	import { ago } from '$lib/format/duration';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Code from '$lib/ui/Code.svelte';

	let { exit }: { exit: Exit } = $props();
</script>

<Card title="Last unexpected exit" flush>
	<p class="px-4 pb-3 text-sm">
		The process <span class="font-medium">{exit.text}</span>
		<time class="num text-ink-3" datetime={new Date(exit.at).toISOString()}
			>{ago(clock.now - exit.at)}, {dateTime(exit.at)}</time
		>
	</p>
	{#if exit.lines.length > 0}
		<div class="max-h-80 overflow-hidden border-t border-line bg-inset/50 py-2">
			<Code lines={exit.lines} label="Last log lines" />
		</div>
	{:else}
		<p class="border-t border-line px-4 py-3 text-sm text-ink-3">The log is empty.</p>
	{/if}
</Card>

<script lang="ts">
	import type { Archive } from '$lib/api/types';
	import { ago, duration } from '$lib/format/duration';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import Card from '$lib/ui/Card.svelte';

	let { archive }: { archive: Archive } = $props();
</script>

<Card title="Archive">
	<p class="-mt-2 mb-3 text-xs break-all text-ink-3">
		{archive.url}, {archive.encrypted ? 'encrypted' : 'not encrypted'}
	</p>
	<dl class="flex flex-wrap gap-x-12 gap-y-3 text-xs">
		<div>
			<dt class="text-ink-3">Restorable</dt>
			{#each archive.windows as [from, to], index (index)}
				<dd class="mt-0.5 num text-sm">{dateTime(from)} to {dateTime(to)}</dd>
			{:else}
				<dd class="mt-0.5 text-sm">nothing yet</dd>
			{/each}
		</div>
		<div>
			<dt class="text-ink-3">Last test restore</dt>
			<dd class="mt-0.5 num text-sm">
				{archive.verified === null ? 'never' : ago(Math.max(0, clock.now - archive.verified))}
			</dd>
		</div>
		<div>
			<dt class="text-ink-3">Lag</dt>
			<dd class="mt-0.5 num text-sm">{archive.lag_ms === 0 ? 'none' : duration(archive.lag_ms)}</dd>
		</div>
	</dl>
</Card>

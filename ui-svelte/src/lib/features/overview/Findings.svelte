<!-- What the cluster reports about itself now, most severe first. -->
<script lang="ts">
	import type { Cluster } from '$lib/api/types';
	import Remedy from '$lib/features/incidents/Remedy.svelte';
	import { sentence } from '$lib/format/sentence';
	import { live } from '$lib/live/cluster.svelte';
	import Card from '$lib/ui/Card.svelte';

	let { findings }: { findings: Cluster['findings'] } = $props();

	const names = $derived(live.nodes.map(({ id }) => id));

	const TONES = { info: 'text-ink-3', warning: 'text-warn', critical: 'text-crit' };
</script>

<Card title="Findings">
	<ul class="space-y-3 text-sm wrap-anywhere" aria-label="Findings">
		{#each findings as { kind, severity, text, remedy }, at (at)}
			<li>
				<p class="flex flex-wrap items-baseline justify-between gap-x-3">
					{sentence(text, names)}. <span class="num text-xs {TONES[severity]}">{kind}</span>
				</p>
				<Remedy text={remedy} />
			</li>
		{/each}
	</ul>
</Card>

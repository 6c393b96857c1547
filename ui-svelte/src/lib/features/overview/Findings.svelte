<!-- What the cluster reports about itself now, most severe first. -->
<script lang="ts">
	import type { Cluster } from '$lib/api/types';
	import Card from '$lib/ui/Card.svelte';

	let { findings }: { findings: Cluster['findings'] } = $props();

	const TONES = { info: 'text-ink-3', warning: 'text-warn', critical: 'text-crit' };
</script>

<Card title="Findings">
	<ul class="space-y-3 text-sm wrap-anywhere" aria-label="Findings">
		{#each findings as { kind, severity, member, text, remedy } (`${kind} ${member ?? ''}`)}
			<li>
				<p><span class="num font-medium {TONES[severity]}">{kind}</span>: {text}.</p>
				<p class="mt-0.5 text-ink-2"><span class="text-ink-3">Next:</span> {remedy}.</p>
			</li>
		{/each}
	</ul>
</Card>

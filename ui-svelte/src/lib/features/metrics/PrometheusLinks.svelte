<script lang="ts">
	import type { Node } from '$lib/api/types';
	import ArrowUpRight from '@lucide/svelte/icons/arrow-up-right';
	import { urlOf } from '$lib/live/endpoints';
	import { session } from '$lib/state/session.svelte';

	interface Props {
		nodes: readonly Node[];
	}
	let { nodes }: Props = $props();

	const shown = $derived(nodes.filter((node) => urlOf(node)));
</script>

<section class="card p-4" aria-labelledby="prometheus">
	<h2 id="prometheus" class="font-medium">Prometheus</h2>
	<p class="mt-0.5 text-sm text-ink-2">
		Each node exposes all its metrics, including histograms, for Prometheus to scrape.
		{#if session.hasToken}Prometheus needs a token with the monitor permission.{/if}
	</p>
	<ul class="mt-2.5 flex flex-wrap gap-x-6 gap-y-1.5 text-sm">
		{#each shown as node (node.id)}
			<li>
				{#if session.hasToken}<span class="num text-xs text-ink-2">{urlOf(node)}/metrics</span
					>{:else if node.role !== null}
					<a
						href="{urlOf(node)}/metrics"
						target="_blank"
						rel="noreferrer"
						class="inline-flex min-h-6 items-center gap-1 num text-accent hover:underline"
					>
						{node.id}
						<ArrowUpRight class="size-3" aria-hidden="true" />
					</a>
				{:else}
					<span class="inline-flex min-h-6 items-center gap-1.5 text-ink-3"
						><span class="num">{node.id}</span> is not responding</span
					>
				{/if}
			</li>
		{/each}
	</ul>
</section>

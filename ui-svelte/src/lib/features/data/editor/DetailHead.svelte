<script lang="ts">
	// The version, revisions and size of a key, and for a local read the node that served it.
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import type { OpenKey } from './detail.svelte';

	let { open }: { open: OpenKey } = $props();

	const figures = $derived.by(() => {
		if (open.opened === null) return [];
		const { entry, size } = open.opened;
		return [
			{ name: 'Version', text: count(entry.version), title: undefined },
			{ name: 'Modified', text: count(entry.mod_revision), title: 'Revision of the last change' },
			{
				name: 'Created',
				text: count(entry.create_revision),
				title: 'Revision that created the key'
			},
			{ name: 'Size', text: bytes(size), title: `${count(size)} bytes` }
		];
	});
</script>

{#if figures.length > 0}
	<dl class="grid grid-cols-4 gap-2 text-xs">
		{#each figures as { name, text, title } (name)}
			<div class="min-w-0" {title}>
				<dt class="text-ink-3">{name}</dt>
				<dd class="mt-0.5 truncate num text-sm">{text}</dd>
			</div>
		{/each}
	</dl>
{/if}
{#if open.read === 'local' && open.source}
	<p class="mt-2 text-2xs text-warn">
		Local read, served by <span class="num">{open.source.servedBy ?? 'an unknown node'}</span> at
		applied index <span class="num">{count(open.source.appliedIndex)}</span>. It may be stale.
	</p>
{/if}

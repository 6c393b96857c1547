<script lang="ts">
	// The metadata of a key, and for a local read the node that served it.
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import type { OpenKey } from './detail.svelte';
	import KeyDeadline from './KeyDeadline.svelte';
	import KeyLease from './KeyLease.svelte';
	import LastChange from './LastChange.svelte';

	let { open }: { open: OpenKey } = $props();

	const figures = $derived.by(() => {
		if (open.opened === null) return [];
		const { entry, size } = open.opened;
		return [
			{ name: 'Version', text: count(entry.version) },
			{ name: 'Size', text: bytes(size), title: `${count(size)} bytes` },
			{ name: 'Revision', text: count(entry.mod_revision) },
			{ name: 'Created at revision', text: count(entry.create_revision) }
		];
	});
</script>

{#if open.entry !== null}
	<LastChange key={open.key} revision={open.entry.mod_revision} read={open.read} />
	<dl class="flex flex-wrap gap-x-4 gap-y-0.5 text-xs">
		{#each figures as { name, text, title } (name)}
			<div class="flex items-baseline gap-1.5" {title}>
				<dt class="shrink-0 text-ink-3">{name}</dt>
				<dd class="num">{text}</dd>
			</div>
		{/each}
	</dl>
{/if}
{#if open.entry?.lease}<KeyLease
		queue={open.entry.queue}
		lease={open.entry.lease}
		past={open.past !== null}
	/>{/if}
{#if open.entry?.expires_at}<KeyDeadline deadline={open.entry.expires_at} />{/if}
{#if open.read === 'local' && open.source}
	<p class="mt-2 text-2xs text-warn">
		Local read, served by <span class="num">{open.source.servedBy ?? 'an unknown node'}</span> at
		applied index <span class="num">{count(open.source.appliedIndex)}</span>. The value may be
		stale.
	</p>
{/if}

<script lang="ts">
	// The folders below a prefix, by the bytes of their keys and values.
	import { getSpace } from '$lib/api/usage';
	import { bytes } from '$lib/format/bytes';
	import { count, plural } from '$lib/format/count';
	import { clockTime } from '$lib/format/time';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { equal, keyId, type Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import { dataHref, usageHref } from '$lib/keys/url';
	import { Resource } from '$lib/state/resource.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import { POLL_EVERY_MS } from './quotas';
	import { FOLDERS_MAX, NO_SPACE, withPart, type Space } from './sums';

	/** `top`: whether the user may read nothing above `prefix`. */
	let { prefix, top }: { prefix: Bytes; top: boolean } = $props();

	const storage = new Resource(sum, { everyMs: POLL_EVERY_MS }).follow();

	async function sum(signal: AbortSignal, showPart: (part: Space) => void): Promise<Space> {
		const below = prefix;
		let space = NO_SPACE;
		let cursor: string | null = null;
		do {
			const { folders, next } = await getSpace(below, cursor, signal);
			space = withPart(space, folders, below);
			cursor = next;
			showPart(space);
		} while (cursor !== null);
		return space;
	}

	const total = $derived.by(() => {
		const { value, loadedAt, state } = storage;
		if (value === null || state === 'failed') return undefined;

		const when = loadedAt === null ? 'so far' : `at ${clockTime(loadedAt)}`;
		return `${plural(value.keys, 'key')}, ${bytes(value.bytes)} ${when}, excluding history`;
	});
	const cutOff = ({ folders }: Space) =>
		folders.length >= FOLDERS_MAX ? `Only the ${FOLDERS_MAX} largest prefixes are listed.` : null;
	const parent = $derived(prefix.subarray(0, prefix.subarray(0, -1).lastIndexOf(0x2f) + 1));
</script>

<Card
	flush
	title={prefix.length === 0 ? 'Storage' : `Storage under ${keyLabel(prefix)}`}
	sub={total}
>
	{#snippet actions()}
		{#if !top}<Button size="sm" href={usageHref(parent)}>Up</Button>{/if}
		<Button size="sm" href={dataHref({ prefix })}>Show keys</Button>
	{/snippet}
	<Loaded resource={storage} what="The storage usage" {cutOff} class="mx-4 mb-3">
		{#snippet children(space)}
			<table class="w-full table-fixed text-sm">
				<thead class="text-xs text-ink-3">
					<tr class="border-t border-line bg-inset/50">
						<th scope="col" class="py-1.5 pr-3 pl-4 text-left font-medium">Prefix</th>
						<th scope="col" class="px-3 text-left font-medium max-sm:hidden">Share</th>
						<th scope="col" class="w-24 px-3 text-right font-medium">Keys</th>
						<th scope="col" class="w-24 pr-4 text-right font-medium">Size</th>
					</tr>
				</thead>
				<tbody>
					{#each space.folders.slice(0, FOLDERS_MAX) as folder (keyId(folder.prefix))}
						<tr class="h-9 border-t border-line">
							<th scope="row" class="pr-3 pl-4 text-left text-xs font-normal">
								{#if equal(folder.prefix, prefix)}
									<span class="text-ink-3">Keys at this level</span>
								{:else}
									<a href={usageHref(folder.prefix)} class="block py-1 text-accent hover:underline"
										><KeyName bytes={folder.prefix} {prefix} /></a
									>
								{/if}
							</th>
							<td class="px-3 max-sm:hidden">
								<progress class="bar" aria-label="Share" max={space.bytes} value={folder.bytes}
								></progress>
							</td>
							<td class="px-3 text-right num">{count(folder.keys)}</td>
							<td class="pr-4 text-right num">{bytes(folder.bytes)}</td>
						</tr>
					{/each}
				</tbody>
			</table>
		{/snippet}
	</Loaded>
</Card>

<script lang="ts">
	// The folders below a prefix, by the bytes of their keys and values.
	import { getSpace } from '$lib/api/usage';
	import { bytes } from '$lib/format/bytes';
	import { count, plural } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { equal, keyId, type Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import { dataHref, usageHref } from '$lib/keys/url';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { FOLDERS_MAX, NO_SPACE, withPart } from './sums';

	/** `top`: whether the user may read nothing above `prefix`. */
	let { prefix, top }: { prefix: Bytes; top: boolean } = $props();

	let space = $state.raw(NO_SPACE);
	let counting = $state(true);
	let error = $state.raw<unknown>(null);

	$effect(() => {
		const request = new AbortController();
		[space, counting, error] = [NO_SPACE, true, null];
		sum(prefix, request.signal).catch((reason: unknown) => {
			if (!request.signal.aborted) error = reason;
		});
		return () => request.abort();
	});

	async function sum(below: Bytes, signal: AbortSignal) {
		let cursor: string | null = null;
		do {
			const { folders, next } = await getSpace(below, cursor, signal);
			[space, cursor] = [withPart(space, folders, below), next];
		} while (cursor !== null);
		counting = false;
	}

	const parent = $derived(prefix.subarray(0, prefix.subarray(0, -1).lastIndexOf(0x2f) + 1));
</script>

<Card
	flush
	title={prefix.length === 0 ? 'Storage' : `Storage under ${keyLabel(prefix)}`}
	sub="{plural(space.keys, 'key')}, {bytes(space.bytes)}{counting
		? ' so far'
		: ''}, excluding history"
>
	{#snippet actions()}
		{#if !top}<Button size="sm" href={usageHref(parent)}>Up</Button>{/if}
		<Button size="sm" href={dataHref({ prefix })}>Show keys</Button>
	{/snippet}
	{#if error !== null}
		<div class="px-4 pb-3">
			<ErrorBanner {error} what="Storage usage could not be calculated" />
		</div>
	{/if}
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
</Card>

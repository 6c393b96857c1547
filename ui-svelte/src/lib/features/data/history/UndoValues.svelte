<script lang="ts">
	// The value of a key now and after an undo, each cut to a few lines.
	import { getKey, type Entry } from '$lib/api/kv';
	import { problemText } from '$lib/api/problem';
	import { bytes } from '$lib/format/bytes';
	import { differencePreview } from '$lib/keys/preview';
	import type { Bytes } from '$lib/keys/range';
	import Skeleton from '$lib/ui/Skeleton.svelte';

	type Props = {
		key: Bytes;
		/** The revision of the plan. */
		from: number;
		/** The revision whose value the key gets. */
		to: number;
	};

	let { key, from, to }: Props = $props();

	/** Bytes of each value that are read to find where they differ. */
	const READ_BYTES = 16_384;

	/** A null entry: the key does not exist. */
	let values = $state.raw<{ now: Entry | null; after: Entry | null } | null>(null);
	let error = $state.raw<unknown>(null);

	$effect(() => {
		const request = new AbortController();
		const read = async (revision: number) =>
			(await getKey(key, { revision, preview: READ_BYTES }, request.signal))?.entry ?? null;

		Promise.all([read(from), read(to)]).then(
			([now, after]) => (values = { now, after }),
			(reason: unknown) => {
				if (!request.signal.aborted) error = reason;
			}
		);
		return () => request.abort();
	});
</script>

{#snippet side(label: string, entry: Entry | null, other: Entry | null, look: string)}
	<div class="min-w-0 rounded-md px-2 py-1 {look}">
		<dt class="text-2xs text-ink-2">
			{label}{entry ? `, ${bytes(entry.size)}` : ''}{entry?.lease ? ', with a lease' : ''}
		</dt>
		{#if entry}
			<dd class="num break-all">{differencePreview(entry, other)}</dd>
		{:else}
			<dd class="text-ink-2 italic">does not exist</dd>
		{/if}
	</div>
{/snippet}

{#if error !== null}
	<p class="text-warn">The values could not be read. {problemText(error, '').text}</p>
{:else if values === null}
	<Skeleton class="h-10 w-full" />
{:else}
	<dl class="grid gap-1 sm:grid-cols-2">
		{@render side('Now', values.now, values.after, 'bg-inset')}
		{@render side('After the undo', values.after, values.now, 'bg-accent-soft')}
	</dl>
{/if}

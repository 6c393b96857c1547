<script lang="ts">
	// A three-way diff of a conflict: the common base, the local edit and the stored value.
	import Diff from '../value/Diff.svelte';

	type Props = {
		/** The value that both sides started from; null: there was none. */
		common: Uint8Array | null;
		/** The stored value; null: the key was deleted. */
		theirs: Uint8Array | null;
		mine: Uint8Array;
	};

	let { common, theirs, mine }: Props = $props();

	const opened = $derived({ name: 'the value you opened', value: common ?? new Uint8Array() });
	const yours = $derived({ name: 'your text', value: mine });
	const stored = $derived({ name: 'the stored value', value: theirs ?? new Uint8Array() });
</script>

{#if common === null}
	<Diff before={stored} after={yours} />
{:else}
	<div class="grid gap-5 lg:grid-cols-2">
		<section class="min-w-0" aria-labelledby="your-changes">
			<h3 id="your-changes" class="mb-1 font-medium">Your changes</h3>
			<Diff before={opened} after={yours} />
		</section>
		<section class="min-w-0" aria-labelledby="their-changes">
			<h3 id="their-changes" class="mb-1 font-medium">Their changes</h3>
			{#if theirs === null}
				<p class="text-ink-2">The key was deleted.</p>
			{:else}
				<Diff before={opened} after={stored} />
			{/if}
		</section>
	</div>
{/if}

<script lang="ts">
	// A key. Its parent path is dimmed, and truncated first when space is short.
	import { keyParts } from './preview';

	type Props = {
		bytes: Uint8Array;
		wrap?: boolean | undefined;
		/** The prefix of the list, which need not be repeated. */
		prefix?: Uint8Array | undefined;
	};

	let { bytes, wrap = false, prefix }: Props = $props();

	const parts = $derived(keyParts(bytes, prefix));
</script>

{#if wrap}
	<span class="num break-all"
		><span class="font-normal text-ink-3">{parts.above}</span>{parts.own}</span
	>
{:else}
	<span class="flex min-w-0 num whitespace-pre"
		>{#if parts.above !== ''}<span class="min-w-4 shrink-[100] truncate text-ink-3"
				>{parts.above}</span
			>{/if}<span class="min-w-0 truncate font-medium">{parts.own}</span></span
	>
{/if}

<script lang="ts">
	// A key. Its parent path is dimmed. Where space is short, each part loses its middle, the path first: similar
	// keys mostly differ at the end. On a phone the path has a line of its own.
	import { keyParts } from './preview';

	type Props = {
		bytes: Uint8Array;
		wrap?: boolean | undefined;
		/** The prefix of the list, which need not be repeated. */
		prefix?: Uint8Array | undefined;
	};

	let { bytes, wrap = false, prefix }: Props = $props();

	/** The characters at the end of a part that are never truncated. */
	const END = /.{0,8}$/su;

	const parts = $derived(keyParts(bytes, prefix));
</script>

{#snippet part(text: string, look: string)}
	{@const at = Math.max(0, text.length - 16) + text.slice(-16).search(END)}
	<span class="flex max-w-full min-w-0 overflow-hidden {look}"
		><span class="truncate whitespace-pre">{text.slice(0, at)}</span><span class="shrink-0"
			>{text.slice(at)}</span
		></span
	>
{/snippet}

{#if wrap}
	<span class="num break-all"
		><span class="font-normal text-ink-3">{parts.above}</span>{parts.own}</span
	>
{:else}
	<span class="flex min-w-0 num whitespace-pre max-sm:flex-col"
		>{#if parts.above !== ''}{@render part(
				parts.above,
				'shrink-[100] text-ink-3'
			)}{/if}{@render part(parts.own, 'font-medium')}</span
	>
{/if}

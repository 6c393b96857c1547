<script lang="ts">
	// A key, shortened to fit its line. Its parent path is dimmed.
	import { keyParts, LABEL_CHARACTERS_MAX, nameBelow, shorten } from './shorten';

	type Props = {
		bytes: Uint8Array;
		/** Whether it may take several lines. */
		wrap?: boolean | undefined;
		/** The prefix of the list, which need not be repeated. */
		prefix?: Uint8Array | undefined;
	};

	let { bytes, wrap = false, prefix }: Props = $props();

	/** Layout rounds widths to fractions of a pixel. */
	const ROUNDING_PX = 0.5;

	let available = $state<DOMRectReadOnly>();
	let needed = $state<DOMRectReadOnly>();

	const name = $derived(nameBelow(bytes, prefix));
	const short = $derived.by(() => {
		if (wrap) return shorten(name, LABEL_CHARACTERS_MAX);
		if (!available || !needed?.width) return name;

		// The font has a fixed width.
		const share = (available.width + ROUNDING_PX) / needed.width;
		return shorten(name, Math.floor([...name].length * share));
	});
	const isShortened = $derived(short !== name);
	const whole = $derived(keyParts(name));
	const shown = $derived(keyParts(short));
</script>

{#if wrap}
	<span class="num break-all" title={isShortened ? name : undefined}
		><span class="font-normal text-ink-3">{shown.above}</span>{shown.own}</span
	>
{:else}
	<!-- The whole name stays in the page, to be measured, found, copied and read aloud. -->
	<span
		class="relative block min-w-0 overflow-clip num whitespace-pre"
		title={isShortened ? name : undefined}
		bind:contentRect={available}
		><span class="block w-max {isShortened ? 'opacity-0' : ''}" bind:contentRect={needed}
			><span class="font-normal text-ink-3">{whole.above}</span><span class="font-medium"
				>{whole.own}</span
			></span
		>{#if isShortened}<span
				class="pointer-events-none absolute inset-0 font-medium before:font-normal before:text-ink-3 before:content-[attr(data-above)] after:content-[attr(data-own)]"
				data-above={shown.above}
				data-own={shown.own}
				aria-hidden="true"
			></span>{/if}</span
	>
{/if}

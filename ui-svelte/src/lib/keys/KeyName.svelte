<script lang="ts">
	// A key, shortened to fit its space. Its parent path is dimmed.
	import { keyParts, LABEL_CHARACTERS_MAX, nameBelow, shorten } from './shorten';

	type Props = {
		bytes: Uint8Array;
		/** Whether it may take several lines. */
		wrap?: boolean | undefined;
		/** Without `wrap`: the most lines that it takes. A second one keeps similar keys apart. */
		lines?: 1 | 2 | undefined;
		/** The prefix of the list, which need not be repeated. */
		prefix?: Uint8Array | undefined;
	};

	let { bytes, wrap = false, lines = 1, prefix }: Props = $props();

	/** Layout rounds widths to fractions of a pixel. */
	const ROUNDING_PX = 0.5;

	let available = $state<DOMRectReadOnly>();
	let needed = $state<DOMRectReadOnly>();

	const name = $derived(nameBelow(bytes, prefix));
	/** The characters that fit on a line. */
	const columns = $derived.by(() => {
		if (!available || !needed?.width) return Infinity;

		// The font has a fixed width.
		const share = (available.width + ROUNDING_PX) / needed.width;
		return Math.floor([...name].length * share);
	});
	const overflows = $derived([...name].length > columns);
	const short = $derived(shorten(name, wrap ? LABEL_CHARACTERS_MAX : lines * columns));
	const isShortened = $derived(short !== name);
	const whole = $derived(keyParts(name));
	const shown = $derived(keyParts(short));
	/** Whether the last segment moves to the second line as a whole. */
	const keepsOwnWhole = $derived(lines > 1 && [...shown.own].length <= columns);
</script>

{#if wrap}
	<span class="num break-all" title={isShortened ? name : undefined}
		><span class="font-normal text-ink-3">{shown.above}</span>{shown.own}</span
	>
{:else}
	<!-- The whole name stays in the page, to be measured, found, copied and read aloud. -->
	<span
		class="relative block min-w-0 overflow-clip num whitespace-pre"
		style:padding-bottom="{overflows ? lines - 1 : 0}lh"
		title={isShortened ? name : undefined}
		bind:contentRect={available}
		><span class="block w-max {overflows ? 'opacity-0' : ''}" bind:contentRect={needed}
			><span class="font-normal text-ink-3">{whole.above}</span><span class="font-medium"
				>{whole.own}</span
			></span
		>{#if overflows}<span
				class="pointer-events-none absolute inset-0 font-medium whitespace-break-spaces [line-break:anywhere] before:font-normal before:text-ink-3 before:content-[attr(data-above)] after:content-[attr(data-own)] {keepsOwnWhole
					? 'after:inline-block'
					: ''}"
				style:right="-{ROUNDING_PX}px"
				data-above={shown.above}
				data-own={shown.own}
				aria-hidden="true"
			></span>{/if}</span
	>
{/if}

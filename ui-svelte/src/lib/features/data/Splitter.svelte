<script lang="ts">
	// A border that resizes the pane or column to its left, by dragging or with the keyboard.
	import type { Width } from './widths.svelte';

	type Props = {
		label: string;
		width: Width;
		/** Returns the width that puts the border at `x`. By default, it is measured in pixels. */
		widthAt?: ((x: number) => number) | undefined;
		class?: string | undefined;
	};

	let {
		label,
		width,
		widthAt = paneWidthAt,
		class: extra = 'relative after:h-8'
	}: Props = $props();

	let handle: HTMLElement;

	function paneWidthAt(x: number): number {
		const left = handle.previousElementSibling?.getBoundingClientRect().left ?? 0;
		return x - left - handle.offsetWidth / 2;
	}

	function onpointermove(event: PointerEvent) {
		if (handle.hasPointerCapture(event.pointerId)) width.value = widthAt(event.clientX);
	}

	function onkeydown(event: KeyboardEvent) {
		// In a small window, a pane can be narrower than its stored width.
		const now = widthAt(handle.getBoundingClientRect().left + handle.offsetWidth / 2);
		const { initial, min, max, step } = width.range;
		const wanted = {
			ArrowLeft: now - step,
			ArrowRight: now + step,
			Home: min,
			End: max,
			Enter: initial
		}[event.key];
		if (wanted === undefined) return;

		event.preventDefault();
		width.value = wanted;
	}
</script>

<!-- A separator that can be moved is a control, and has the keyboard support of one. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex, a11y_no_noninteractive_element_interactions -->
<span
	bind:this={handle}
	role="separator"
	aria-orientation="vertical"
	aria-label={label}
	aria-valuenow={width.value}
	aria-valuemin={width.range.min}
	aria-valuemax={width.range.max}
	tabindex="0"
	class="grid w-3 shrink-0 cursor-col-resize touch-none place-items-center rounded-sm select-none after:w-0.5 after:rounded-full after:bg-line-strong hover:after:h-full hover:after:bg-accent focus-visible:-outline-offset-2 {extra}"
	onpointerdown={(event) => handle.setPointerCapture(event.pointerId)}
	ondblclick={() => (width.value = width.range.initial)}
	{onpointermove}
	{onkeydown}
></span>

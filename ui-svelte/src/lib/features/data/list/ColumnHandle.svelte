<script lang="ts">
	// The border between the columns of keys and values. It is dragged, or moved with the arrow keys.
	import { prefs, KEY_SHARE_MAX, KEY_SHARE_MIN } from '$lib/state/prefs.svelte';

	const STEP = 5;

	let handle: HTMLElement;

	function drag(event: PointerEvent) {
		if (!handle.hasPointerCapture(event.pointerId)) return;
		const value = handle.parentElement;
		const key = value?.previousElementSibling;
		if (!value || !key) return;
		const [from, to] = [key.getBoundingClientRect().left, value.getBoundingClientRect().right];
		prefs.keyShare = Math.round(((event.clientX - from) / (to - from)) * 100);
	}

	function onkeydown(event: KeyboardEvent) {
		const by = { ArrowLeft: -STEP, ArrowRight: STEP }[event.key];
		if (by === undefined) return;
		event.preventDefault();
		prefs.keyShare += by;
	}
</script>

<!-- A separator that can be moved is a control, and has the keyboard support of one. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex, a11y_no_noninteractive_element_interactions -->
<span
	bind:this={handle}
	role="separator"
	aria-orientation="vertical"
	aria-label="Width of the key column"
	aria-valuenow={prefs.keyShare}
	aria-valuemin={KEY_SHARE_MIN}
	aria-valuemax={KEY_SHARE_MAX}
	tabindex="0"
	class="absolute inset-y-0 -left-3 w-3 cursor-col-resize touch-none rounded-sm after:absolute after:inset-y-0 after:left-1/2 after:w-px after:bg-line-strong hover:bg-hover"
	onpointerdown={(event) => handle.setPointerCapture(event.pointerId)}
	onpointermove={drag}
	{onkeydown}
></span>

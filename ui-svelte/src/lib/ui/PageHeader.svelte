<script lang="ts">
	import type { Snippet } from 'svelte';
	import { windowTitle as common } from '$lib/state/window-title.svelte';
	import SearchButton from './SearchButton.svelte';

	type Props = {
		title: string;
		/** The title of the browser window, if it differs. */
		windowTitle?: string | undefined;
		sub?: Snippet | undefined;
		actions?: Snippet | undefined;
		/** Whether to show the search button. */
		search?: boolean | undefined;
	};

	let { title, windowTitle = title, sub, actions, search = true }: Props = $props();

	$effect(() => {
		common.page = windowTitle;
	});
</script>

<header class="flex flex-wrap items-center gap-x-4 gap-y-3">
	<div class="min-w-0 flex-1 basis-80">
		<!-- The layout moves the focus here after a navigation. -->
		<h1 tabindex="-1" class="text-xl font-semibold tracking-tight break-words outline-none">
			{title}
		</h1>
		{#if sub}<div class="mt-0.5 text-sm text-ink-2">{@render sub()}</div>{/if}
	</div>
	<div class="flex flex-wrap items-center gap-2 sm:gap-3">
		{#if search}<SearchButton />{/if}
		{@render actions?.()}
	</div>
</header>

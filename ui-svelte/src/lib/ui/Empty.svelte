<script lang="ts">
	import type { Snippet } from 'svelte';
	import type { Icon } from './types';

	type Props = {
		icon: Icon;
		title: string;
		text?: string | undefined;
		children?: Snippet | undefined;
	};

	let { icon: Glyph, title, text, children }: Props = $props();
</script>

<div class="grid place-items-center px-6 py-12 text-center">
	<span class="grid size-10 place-items-center rounded-card bg-inset text-ink-3">
		<Glyph class="size-5" aria-hidden="true" />
	</span>
	<p class="mt-3 font-medium wrap-anywhere">{title}</p>
	{#if text}<p class="mt-1 max-w-prose text-sm text-ink-2">{text}</p>{/if}
	{#if children}
		<div class="mt-4 flex flex-wrap justify-center gap-2">{@render children()}</div>
	{/if}
</div>

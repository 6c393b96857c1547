<script lang="ts">
	import type { Snippet } from 'svelte';

	type Props = {
		title?: string | undefined;
		sub?: string | undefined;
		actions?: Snippet | undefined;
		/** Without padding, for tables. */
		flush?: boolean | undefined;
		class?: string | undefined;
		children: Snippet;
	};

	let { title, sub, actions, flush = false, class: extra = '', children }: Props = $props();

	const id = $props.id();
</script>

<section
	class={`min-w-0 card ${flush ? 'overflow-hidden' : 'p-4'} ${extra}`}
	aria-labelledby={title ? id : undefined}
>
	{#if title || actions}
		<div
			class={`flex flex-wrap items-center gap-x-3 gap-y-1 ${flush ? 'px-4 pt-3.5 pb-2.5' : 'mb-2.5'}`}
		>
			{#if title}<h2 {id} class="font-medium wrap-anywhere">{title}</h2>{/if}
			{#if sub}<span class="text-xs text-ink-3">{sub}</span>{/if}
			{#if actions}<div class="ml-auto flex items-center gap-2">{@render actions()}</div>{/if}
		</div>
	{/if}
	{@render children()}
</section>

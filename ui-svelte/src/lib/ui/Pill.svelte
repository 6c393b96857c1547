<script lang="ts" module>
	import type { Tone } from './types';

	const LOOK: Record<Tone, string> = {
		accent: 'bg-accent-soft text-accent',
		peer: 'bg-inset text-ink-2 ring-1 ring-inset ring-line',
		learn: 'bg-learn-soft text-learn',
		ok: 'bg-ok-soft text-ok',
		warn: 'bg-warn-soft text-warn',
		crit: 'bg-crit-soft text-crit',
		muted: 'bg-inset text-ink-3'
	};
</script>

<script lang="ts">
	import type { Snippet } from 'svelte';
	import type { Icon } from './types';

	type Props = {
		tone: Tone;
		icon?: Icon | undefined;
		/** Filled rather than tinted, as for the leader. */
		solid?: boolean | undefined;
		children: Snippet;
	};

	let { tone, icon: Glyph, solid = false, children }: Props = $props();
</script>

<span
	class={`pill inline-flex max-w-full items-center gap-1.5 rounded-full px-2 py-0.5 align-middle text-xs font-medium whitespace-nowrap ${solid ? 'bg-accent text-accent-ink' : LOOK[tone]}`}
>
	{#if Glyph}<Glyph class="size-3 shrink-0" aria-hidden="true" />{/if}
	<span class="truncate">{@render children()}</span>
</span>

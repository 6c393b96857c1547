<script lang="ts" module>
	import Info from '@lucide/svelte/icons/info';
	import ShieldAlert from '@lucide/svelte/icons/shield-alert';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import type { Icon } from './types';

	export type BannerTone = 'crit' | 'warn' | 'info';

	const LOOK: Record<BannerTone, { icon: Icon; box: string; title: string }> = {
		crit: { icon: ShieldAlert, box: 'border-crit-line bg-crit-soft', title: 'text-crit' },
		warn: { icon: TriangleAlert, box: 'border-warn-line bg-warn-soft', title: 'text-warn' },
		info: { icon: Info, box: 'border-accent-line bg-accent-soft', title: 'text-accent' }
	};
</script>

<script lang="ts">
	import type { Snippet } from 'svelte';

	type Props = {
		tone: BannerTone;
		title: string;
		role?: 'alert' | 'status' | undefined;
		icon?: Icon | undefined;
		/** Shown as a card within a page; otherwise across the whole width. */
		inline?: boolean | undefined;
		children?: Snippet | undefined;
		actions?: Snippet | undefined;
	};

	let { tone, title, role, icon, inline = false, children, actions }: Props = $props();

	const Glyph = $derived(icon ?? LOOK[tone].icon);
</script>

<div
	{role}
	class={`flex flex-wrap items-center gap-x-4 gap-y-2 ${LOOK[tone].box} ${inline ? 'rounded-ctl border px-3 py-2.5' : 'border-b px-4 py-3 sm:px-6'}`}
>
	<Glyph class={`size-5 shrink-0 ${LOOK[tone].title}`} aria-hidden="true" />
	<div class="min-w-0 flex-1 basis-56">
		<p class={`font-semibold wrap-anywhere ${LOOK[tone].title}`}>{title}</p>
		{#if children}<div class="text-sm text-ink-2">{@render children()}</div>{/if}
	</div>
	{#if actions}<div class="flex flex-wrap gap-2">{@render actions()}</div>{/if}
</div>

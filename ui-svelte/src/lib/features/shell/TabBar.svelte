<script lang="ts">
	import { page } from '$app/state';
	import { live } from '$lib/live/cluster.svelte';
	import { allowedPages, isWithin, TABS } from './pages';

	const ongoing = $derived(live.ongoingIncidents.length);
</script>

<nav
	aria-label="Main"
	class="fixed inset-x-0 bottom-0 z-10 flex justify-around border-t border-line bg-surface px-1 pt-1.5 pb-[max(0.5rem,env(safe-area-inset-bottom))] lg:hidden"
>
	{#each allowedPages().slice(0, TABS) as { route, href, label, icon: Glyph } (href)}
		{@const here = isWithin(route, page.route.id)}
		<a
			{href}
			aria-current={here ? 'page' : undefined}
			class="relative flex min-h-11 min-w-14 flex-col items-center justify-center gap-0.5 rounded-ctl text-2xs {here
				? 'font-medium text-accent'
				: 'text-ink-3'}"
		>
			<Glyph class="size-5" aria-hidden="true" />
			{label}
			{#if route === '/events' && ongoing > 0}
				<span
					class="absolute top-0 right-1.5 rounded-full bg-warn-soft px-1 num text-2xs leading-4 font-semibold text-warn"
				>
					{ongoing}<span class="sr-only"> ongoing incidents</span>
				</span>
			{/if}
		</a>
	{/each}
</nav>

<script lang="ts">
	import BookOpen from '@lucide/svelte/icons/book-open';
	import Keyboard from '@lucide/svelte/icons/keyboard';
	import LogOut from '@lucide/svelte/icons/log-out';
	import { resolve } from '$app/paths';
	import { page } from '$app/state';
	import { live } from '$lib/live/cluster.svelte';
	import { help } from '$lib/state/help.svelte';
	import { session } from '$lib/state/session.svelte';
	import Kbd from '$lib/ui/Kbd.svelte';
	import ClusterCard from './ClusterCard.svelte';
	import Connection from './Connection.svelte';
	import Logo from './Logo.svelte';
	import { allowedPages, isWithin } from './pages';
	import ThemeSwitch from './ThemeSwitch.svelte';

	const ROW = 'press touch-y flex w-full items-center gap-2.5 rounded-ctl px-2.5 py-1.75 text-sm';

	const ongoing = $derived(live.ongoingIncidents.length);
</script>

<aside
	class="sticky top-0 hidden h-dvh w-56 shrink-0 flex-col overflow-y-auto border-r border-line bg-surface/60 px-3 py-4 lg:flex"
>
	<a href={resolve('/')} class="flex items-center gap-2.5 rounded-ctl px-2">
		<Logo />
		<span class="text-lg font-semibold tracking-tight">Axon</span>
		{#if live.version}
			<span class="ml-auto num text-2xs text-ink-3">{live.version}</span>
		{/if}
	</a>
	<div class="mt-5"><ClusterCard /></div>
	<nav class="mt-4 space-y-0.5" aria-label="Main">
		{#each allowedPages() as { route, href, label, icon: Glyph } (href)}
			{@const here = isWithin(route, page.route.id)}
			<a
				{href}
				aria-current={here ? 'page' : undefined}
				class="{ROW} {here
					? 'bg-accent-soft font-medium text-accent'
					: 'text-ink-2 hover:bg-hover hover:text-ink'}"
			>
				<Glyph class="size-3.5" aria-hidden="true" />
				<span class="flex-1">{label}</span>
				{#if route === '/events' && ongoing > 0}
					<span class="rounded-full bg-warn-soft px-1.5 num text-2xs font-semibold text-warn">
						{ongoing}<span class="sr-only"> ongoing incidents</span>
					</span>
				{/if}
			</a>
		{/each}
	</nav>
	<div class="mt-auto space-y-0.5 pt-4">
		<a
			href={resolve('/reference')}
			aria-current={page.route.id === '/reference' ? 'page' : undefined}
			class="{ROW} text-ink-2 hover:bg-hover hover:text-ink"
		>
			<BookOpen class="size-3.5" aria-hidden="true" />API reference
		</a>
		<button
			type="button"
			class="{ROW} text-left text-ink-2 hover:bg-hover hover:text-ink"
			onclick={() => (help.open = true)}
		>
			<Keyboard class="size-3.5" aria-hidden="true" /><span class="flex-1">Shortcuts</span>
			<Kbd keys="?" />
		</button>
		{#if session.hasToken}
			<button
				type="button"
				class="{ROW} text-left text-ink-2 hover:bg-hover hover:text-ink"
				onclick={() => void session.signOut()}
			>
				<LogOut class="size-3.5 shrink-0" aria-hidden="true" />
				<span class="shrink-0">Sign out</span>
				<span class="ml-auto truncate text-xs text-ink-3">{session.me?.user}</span>
			</button>
		{:else if session.me?.user}
			<!-- A client certificate has signed the user in. -->
			<p class="truncate px-2.5 py-1 text-xs text-ink-3">Signed in as {session.me.user}</p>
		{/if}
		<div
			class="mt-2 flex flex-wrap items-center justify-between gap-1 border-t border-line pt-3 pl-2.5"
		>
			{#if session.may('monitor')}<Connection />{/if}
			<ThemeSwitch />
		</div>
	</div>
</aside>

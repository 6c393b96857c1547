<script lang="ts">
	// The frame of all pages for a known user: navigation, banners, shortcuts and dialogs.
	import Lock from '@lucide/svelte/icons/lock';
	import { onMount, tick, untrack, type Snippet } from 'svelte';
	import { afterNavigate, goto } from '$app/navigation';
	import { page } from '$app/state';
	import Banners from '$lib/features/banners/Banners.svelte';
	import ActionDialogs from '$lib/features/nodes/ActionDialogs.svelte';
	import Announcements from './Announcements.svelte';
	import { allowedPages, isAllowed, PAGES } from './pages';
	import Sidebar from './Sidebar.svelte';
	import TabBar from './TabBar.svelte';
	import TopBar from './TopBar.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { help } from '$lib/state/help.svelte';
	import { palette } from '$lib/state/palette.svelte';
	import { prefs } from '$lib/state/prefs.svelte';
	import { session } from '$lib/state/session.svelte';
	import { GLOBAL, shortcut, shortcuts } from '$lib/state/shortcuts.svelte';
	import { theme } from '$lib/state/theme.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Lazy from '$lib/ui/Lazy.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import { prefetch, LAZY } from './prefetch';

	let { children }: { children: Snippet } = $props();

	/** Pages that fill the window leave room for the banners. */
	let bannersHeight = $state(0);

	const allowed = $derived(isAllowed(page.route.id));
	const monitors = $derived(session.may('monitor'));

	// The stream tells of a new name first, and of the ID once a node has joined.
	const streamed = $derived(live.cluster && live.cluster.id + live.cluster.name);
	$effect(() => {
		if (streamed === null) return;
		const known = untrack(() => session.me?.cluster);
		if (known && streamed !== known.id + (known.name ?? '')) untrack(() => session.refresh());
	});

	$effect(() => (monitors ? untrack(() => live.start()) : undefined));
	onMount(prefetch);

	// A user who may not see the Overview starts on their first page.
	$effect(() => {
		const [first] = allowedPages();
		if (!allowed && page.route.id === '/' && first) void goto(first.href, { replaceState: true });
	});

	// Move the focus to the heading after a navigation, for screen readers.
	afterNavigate(async ({ from, to, type }) => {
		if (type === 'enter' || from?.url.pathname === to?.url.pathname) return;
		await tick();
		document.querySelector('h1')?.focus();
	});

	const scope = GLOBAL;
	for (const { href, label, keys, allowed } of PAGES) {
		const goTo = { keys, label: `Go to ${label}`, run: () => void goto(href), scope };
		$effect(() => (allowed() ? untrack(() => shortcuts.add(goTo)) : undefined));
	}
	shortcut('Mod+k', 'Search pages, nodes, actions and keys', () => (palette.open = true), {
		scope
	});
	shortcut('t', 'Switch theme', () => theme.next(), { scope });
	shortcut('?', 'Show shortcuts', () => (help.open = true), { scope });
	shortcut('/', 'Search', search, { scope });

	/** Focuses the search field of the page, or else opens the palette. */
	function search() {
		const field = document.querySelector<HTMLElement>('main input[type="search"]');
		if (field) field.focus();
		else palette.open = true;
	}
</script>

<svelte:window onkeydown={(event) => shortcuts.press(event)} />

<a
	href="#main"
	class="fixed top-2 left-2 z-20 -translate-y-16 rounded-ctl border border-line-strong bg-surface px-3 py-2 text-sm font-medium focus:translate-y-0"
	>Skip to content</a
>
<div class="flex min-h-dvh">
	<Sidebar />
	<div class="flex min-w-0 flex-1 flex-col" style:--banners="{bannersHeight}px">
		<TopBar />
		<div bind:clientHeight={bannersHeight}><Banners /></div>
		<main
			id="main"
			tabindex="-1"
			class="mx-auto w-full max-w-[1440px] flex-1 space-y-4 px-4 pt-5 pb-24 outline-none has-data-full-width:max-w-none sm:px-6 lg:pb-8 {live.stale &&
			live.cluster
				? 'stale'
				: ''}"
		>
			{#if allowed}
				{@render children()}
			{:else if page.route.id !== '/'}
				<PageHeader title="No permission" />
				<div class="card">
					<Empty
						icon={Lock}
						title="You don’t have permission to view this page"
						text="Ask an administrator to change your roles on the Access page."
					/>
				</div>
			{/if}
		</main>
	</div>
</div>
<TabBar />
<Announcements />
{#if help.open}
	<Lazy load={LAZY.help} onfail={() => (help.open = false)} />
{/if}
<ActionDialogs />
{#if palette.open}
	<Lazy load={LAZY.palette} onfail={() => (palette.open = false)} />
{/if}
{#if prefs.notifications}<Lazy load={LAZY.browserAlerts} />{/if}

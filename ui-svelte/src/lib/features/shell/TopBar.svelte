<script lang="ts">
	// Replaces the sidebar on small screens.
	import { goto } from '$app/navigation';
	import { resolve } from '$app/paths';
	import BookOpen from '@lucide/svelte/icons/book-open';
	import EllipsisVertical from '@lucide/svelte/icons/ellipsis-vertical';
	import Keyboard from '@lucide/svelte/icons/keyboard';
	import LogOut from '@lucide/svelte/icons/log-out';
	import Monitor from '@lucide/svelte/icons/monitor';
	import Moon from '@lucide/svelte/icons/moon';
	import Search from '@lucide/svelte/icons/search';
	import Sun from '@lucide/svelte/icons/sun';
	import { help } from '$lib/state/help.svelte';
	import { palette } from '$lib/state/palette.svelte';
	import { session } from '$lib/state/session.svelte';
	import { theme } from '$lib/state/theme.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Menu from '$lib/ui/Menu.svelte';
	import type { MenuItem } from '$lib/ui/types';
	import ClusterName from './ClusterName.svelte';
	import Connection from './Connection.svelte';
	import Logo from './Logo.svelte';
	import { allowedPages, TABS } from './pages';

	const more: MenuItem[] = $derived([
		...allowedPages()
			.slice(TABS)
			.map(({ label, icon, href }) => ({ label, icon, onselect: () => void goto(href) })),
		{
			label: 'Theme: system',
			icon: Monitor,
			separator: allowedPages().length > TABS,
			onselect: () => theme.set('system')
		},
		{ label: 'Theme: light', icon: Sun, onselect: () => theme.set('light') },
		{ label: 'Theme: dark', icon: Moon, onselect: () => theme.set('dark') },
		{
			label: 'Shortcuts',
			icon: Keyboard,
			separator: true,
			onselect: () => (help.open = true)
		},
		{ label: 'API reference', icon: BookOpen, onselect: () => void goto(resolve('/reference')) },
		...(session.hasToken
			? [{ label: 'Sign out', icon: LogOut, onselect: () => void session.signOut() }]
			: [])
	]);
</script>

<header
	class="sticky top-0 z-10 flex items-center gap-2.5 border-b border-line bg-surface px-4 py-2 lg:hidden"
>
	<a href={resolve('/')} aria-label="Axon home" class="rounded-ctl"><Logo /></a>
	<ClusterName />
	{#if session.may('monitor')}<Connection />{/if}
	<span class="-mr-2 flex">
		<IconButton icon={Search} label="Search" hint={false} onclick={() => (palette.open = true)} />
		<Menu label="More" items={more}>
			{#snippet trigger(props)}
				<IconButton icon={EllipsisVertical} label="More" hint={false} {...props} />
			{/snippet}
		</Menu>
	</span>
</header>

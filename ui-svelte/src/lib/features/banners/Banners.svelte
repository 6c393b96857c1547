<script lang="ts">
	// The banners at the top of every page.
	import LogIn from '@lucide/svelte/icons/log-in';
	import RotateCw from '@lucide/svelte/icons/rotate-cw';
	import { page } from '$app/state';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Lazy from '$lib/ui/Lazy.svelte';
	import LauncherGone from './LauncherGone.svelte';

	/** An ordinary election is over before this. */
	const ELECTION_MS = 3_000;

	const gone = $derived(
		live.stale && (live.connection === 'reconnecting' || live.connection === 'offline')
	);
	const leaderlessMs = $derived(
		live.cluster?.health === 'no_leader' ? clock.now - live.cluster.since : 0
	);
	const signIn = $derived(
		`/sign-in?next=${encodeURIComponent(page.url.pathname + page.url.search)}`
	);
</script>

{#if live.signInNeeded}
	<Banner tone="info" icon={LogIn} role="alert" title="Sign in to continue">
		Your session has expired, or the cluster now requires a sign-in.
		{#snippet actions()}
			<!-- A page of the launcher, not of this application. -->
			<Button variant="primary" href={signIn} reload>Sign in</Button>
		{/snippet}
	</Banner>
{:else if gone}
	<LauncherGone />
{/if}
{#if live.outdated}
	<Banner tone="info" icon={RotateCw} role="status" title="This page is out of date">
		The launcher now runs <span class="num">{live.version}</span>.
		{#snippet actions()}
			<Button onclick={() => location.reload()}>Reload</Button>
		{/snippet}
	</Banner>
{/if}
{#if live.cluster?.health === 'no_quorum'}
	<Lazy load={() => import('./QuorumLost.svelte')} />
{:else if leaderlessMs >= ELECTION_MS}
	<Banner tone="warn" role="status" title="Electing a leader">
		No leader for <span class="num">{age(leaderlessMs)}</span>. Writes wait until one is elected.
	</Banner>
{/if}

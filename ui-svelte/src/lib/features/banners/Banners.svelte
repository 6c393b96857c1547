<script lang="ts">
	// The banners at the top of every page.
	import RotateCw from '@lucide/svelte/icons/rotate-cw';
	import { page } from '$app/state';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Lazy from '$lib/ui/Lazy.svelte';
	import ServerGone from './ServerGone.svelte';

	/** An ordinary election is over before this. */
	const ELECTION_MS = 3_000;

	const gone = $derived(
		live.stale && (live.connection === 'reconnecting' || live.connection === 'offline')
	);
	const leaderlessMs = $derived(
		live.cluster?.health === 'no_leader' ? clock.now - live.cluster.since : 0
	);
</script>

{#if live.outdated}
	<Banner tone="info" icon={RotateCw} role="status" title="This page is out of date">
		The server now runs <span class="num">{live.version}</span>.
		{#snippet actions()}
			<Button onclick={() => location.reload()}>Reload</Button>
		{/snippet}
	</Banner>
{/if}
<!-- What a server saw last, as it stopped or was removed, says nothing about the cluster now. -->
{#if gone}<ServerGone />{:else if live.cluster?.findings[0]?.kind === 'not_joined'}
	<Banner tone="crit" title="No cluster yet">{live.cluster.findings[0].remedy}.</Banner>
{:else if live.cluster?.health === 'no_quorum'}
	<Lazy load={() => import('./QuorumLost.svelte')} />
{:else if live.cluster?.health === 'read_only'}
	<Banner tone="crit" title="Writes are rejected">{live.cluster.findings[0]?.text}.</Banner>
{:else if leaderlessMs >= ELECTION_MS}
	<Banner tone="warn" role="status" title="Electing a leader">
		The cluster has had no leader for <span class="num">{age(leaderlessMs)}</span>. Writes are on
		hold until a new leader is elected.
	</Banner>
{/if}
<!-- The Access page lists the tokens itself, and may change them. -->
{#if session.me?.enforced && page.route.id !== '/access'}
	<Lazy load={() => import('../access/ExpiringTokens.svelte')} />
{/if}

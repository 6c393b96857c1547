<!-- Warns on every page of tokens that expire soon. -->
<script lang="ts">
	import { onMount } from 'svelte';
	import { resolve } from '$app/paths';
	import { page } from '$app/state';
	import { plural } from '$lib/format/count';
	import { clock } from '$lib/live/clock.svelte';
	import { userData } from '$lib/state/user-data';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { expiryWarning, idOf, type NamedToken } from './expiry';
	import { tokens } from './token-list.svelte';

	const RELOAD_MS = 3_600_000;
	const DISMISSED = 'dismissed-tokens';

	/** With the time, so that the successor of a dismissed token warns again. */
	const markOf = (token: NamedToken) => `${idOf(token)}/${token.created}`;

	let dismissed = $state.raw(userData.get('localStorage', DISMISSED)?.split(' ') ?? []);

	const expiring = $derived(tokens.all.filter((token) => expiryWarning(token, clock.now) !== null));
	const [first, ...others] = $derived(
		expiring.filter((token) => !dismissed.includes(markOf(token)))
	);

	onMount(() => {
		void tokens.load();
		const timer = setInterval(() => void tokens.load(), RELOAD_MS);
		return () => clearInterval(timer);
	});

	function dismiss() {
		dismissed = expiring.map(markOf);
		userData.set('localStorage', DISMISSED, dismissed.join(' '));
	}
</script>

{#if first && page.route.id !== '/access'}
	<Banner
		tone="warn"
		title="The token {first.name} of {first.user} {expiryWarning(first, clock.now)}"
	>
		Rotate the token, or revoke it if you no longer need it.
		{#if others.length > 0}This also applies to {plural(others.length, 'other token')}.{/if}
		{#snippet actions()}
			<Button href={resolve('/access#tokens')}>Show tokens</Button>
			<Button variant="ghost" onclick={dismiss}>Dismiss</Button>
		{/snippet}
	</Banner>
{/if}

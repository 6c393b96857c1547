<!-- Warns on every page of tokens that expire soon. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import { plural } from '$lib/format/count';
	import { clock } from '$lib/live/clock.svelte';
	import { userData } from '$lib/state/user-data';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { expiryWarning, idOf, type NamedToken } from './expiry';
	import { followTokens } from './token-list';

	const RELOAD_MS = 3_600_000;
	const DISMISSED = 'dismissed-tokens';

	/** With the time, so that the successor of a dismissed token warns again. */
	const markOf = (token: NamedToken) => `${idOf(token)}/${token.created}`;

	const tokens = followTokens(RELOAD_MS);
	let dismissed = $state.raw(userData.get('localStorage', DISMISSED)?.split(' ') ?? []);

	const expiring = $derived(
		(tokens.value ?? []).filter((token) => expiryWarning(token, clock.now) !== null)
	);
	const [first, ...others] = $derived(
		expiring.filter((token) => !dismissed.includes(markOf(token)))
	);

	function dismiss() {
		dismissed = expiring.map(markOf);
		userData.set('localStorage', DISMISSED, dismissed.join(' '));
	}
</script>

{#if first}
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

<!-- The tokens of the user who is signed in; for an administrator, those of all users. -->
<script lang="ts">
	import RotateCw from '@lucide/svelte/icons/rotate-cw';
	import Trash from '@lucide/svelte/icons/trash-2';
	import { deleteToken, rotateToken } from '$lib/api/access';
	import { sentence } from '$lib/format/sentence';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { session } from '$lib/state/session.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import Pill from '$lib/ui/Pill.svelte';
	import { expiryWarning, idOf, type NamedToken } from './expiry';
	import NewToken from './NewToken.svelte';
	import { followTokens } from './token-list';

	/** `users`: those for whom a token can be created. */
	let { users }: { users: readonly string[] } = $props();

	const POLL_EVERY_MS = 5_000;

	const tokens = followTokens(POLL_EVERY_MS);

	/** The token that was created last. The server cannot show it again. */
	let created = $state.raw<{ user: string; name: string; token: string } | null>(null);
	let rotated = $state.raw<NamedToken | null>(null);
	let revoked = $state.raw<NamedToken | null>(null);

	const administers = $derived(session.may('admin'));
	const label = (token: { user: string; name: string }) => (administers ? idOf(token) : token.name);
	const hasValidPrevious = ({ previousExpires }: NamedToken) => (previousExpires ?? 0) > clock.now;

	/** Withdraws the offer to copy a token that is about to end. */
	function forget(token: NamedToken) {
		if (created !== null && idOf(created) === idOf(token)) created = null;
	}

	async function rotate(token: NamedToken) {
		forget(token);
		created = { ...token, ...(await rotateToken(token)) };
	}

	async function revoke(token: NamedToken) {
		forget(token);
		await deleteToken(token);
	}
</script>

<Card
	title={administers ? 'Tokens' : 'Your tokens'}
	sub="Scripts and applications authenticate with tokens. A token has the same permissions as its user."
>
	{#if created}
		{@const { token } = created}
		<!-- After a rotation at the end of a long list, it would be out of sight. -->
		{#key token}<div class="mb-3" {@attach (banner) => banner.scrollIntoView({ block: 'nearest' })}>
				<Banner
					tone="info"
					title="Copy the token {label(created)} now. You won’t be able to see it again."
					inline
				>
					<span class="num break-all">{token}</span>
					{#snippet actions()}<Copy text={token} label="Copy token" />{/snippet}
				</Banner>
			</div>{/key}
	{/if}
	<Loaded resource={tokens} what="The tokens">
		{#snippet children(all)}
			<ul class="divide-y divide-line" aria-label="Tokens">
				{#each all as token (idOf(token))}
					{@const warning = expiryWarning(token, clock.now)}
					<li class="flex items-center gap-1 py-1.5 text-sm">
						<div class="flex min-w-0 flex-1 flex-wrap items-center gap-x-3 gap-y-1 pr-2">
							<span class="font-medium wrap-anywhere">{label(token)}</span>
							{#if warning !== null}<Pill tone="warn">{sentence(warning)}</Pill>{/if}
							<span class="w-full text-xs text-ink-3 md:ml-auto md:w-auto">
								{token.used === null ? 'Never used' : `Last used ${dateTime(token.used)}`},
								{token.expires === null
									? 'never expires'
									: `valid until ${dateTime(token.expires)}`}
							</span>
							{#if hasValidPrevious(token)}
								<span class="w-full text-xs text-ink-3">
									The previous token is valid until {dateTime(token.previousExpires)}.
								</span>
							{/if}
						</div>
						<IconButton
							icon={RotateCw}
							label="Rotate {label(token)}"
							onclick={() => (rotated = token)}
						/>
						<IconButton
							icon={Trash}
							label="Revoke {label(token)}"
							onclick={() => (revoked = token)}
						/>
					</li>
				{:else}
					<li class="text-sm text-ink-3">No tokens yet.</li>
				{/each}
			</ul>
		{/snippet}
	</Loaded>
	<NewToken {users} oncreated={(token) => (created = token)} onattempt={tokens.reload} />
</Card>

{#if rotated !== null}
	{@const token = rotated}
	{@const latest = tokens.value?.find((one) => idOf(one) === idOf(token)) ?? token}
	<ActionDialog
		title="Rotate the token {label(token)}?"
		size="sm"
		deed={{ subject: 'The token', verb: 'rotated' }}
		confirm="Rotate"
		danger
		run={() => rotate(token)}
		onattempt={tokens.reload}
		onclose={() => (rotated = null)}
	>
		<p class="text-ink-2">
			This creates a new token. The current token stays valid for at most an hour, so update your
			applications before then.
		</p>
		{#if hasValidPrevious(latest)}
			<p class="font-medium text-warn">
				The token from before the last rotation will stop working immediately.
			</p>
		{/if}
	</ActionDialog>
{/if}
{#if revoked !== null}
	{@const token = revoked}
	<ActionDialog
		title="Revoke the token {label(token)}?"
		size="sm"
		deed={{ subject: 'The token', verb: 'revoked' }}
		confirm="Revoke"
		danger
		run={() => revoke(token)}
		onattempt={tokens.reload}
		onclose={() => (revoked = null)}
	>
		<p class="text-ink-2">Applications that use this token will lose access immediately.</p>
	</ActionDialog>
{/if}

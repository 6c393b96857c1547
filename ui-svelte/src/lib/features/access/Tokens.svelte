<!-- The tokens of the user who is signed in; for an administrator, those of all users. -->
<script lang="ts">
	import RotateCw from '@lucide/svelte/icons/rotate-cw';
	import Trash from '@lucide/svelte/icons/trash-2';
	import { createToken, deleteToken, rotateToken } from '$lib/api/access';
	import { isUnknown, problemText } from '$lib/api/problem';
	import { sentence } from '$lib/format/sentence';
	import { dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { session } from '$lib/state/session.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Pill from '$lib/ui/Pill.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { expiryWarning, idOf, type NamedToken } from './expiry';
	import { tokens } from './token-list.svelte';

	let name = $state('');
	let created = $state.raw<{ name: string; token: string } | null>(null);
	let confirming = $state(false);
	let pending = $state.raw<{ action: 'Rotate' | 'Revoke'; token: NamedToken } | null>(null);

	const administers = $derived(session.may('admin'));
	const label = (token: NamedToken) => (administers ? idOf(token) : token.name);

	/** Runs a change. `verb` names it in an error. */
	async function change(verb: string, run: () => Promise<unknown>) {
		confirming = false;
		try {
			await run();
		} catch (error) {
			const what = `The token ${isUnknown(error) ? 'may have been' : 'was not'} ${verb}`;
			toasts.add({ tone: 'crit', ...problemText(error, what) });
		}
		await tokens.load();
	}

	const create = () =>
		change('created', async () => {
			created = { name, ...(await createToken(name)) };
			name = '';
		});

	const rotate = (token: NamedToken) =>
		change('rotated', async () => {
			created = { name: label(token), ...(await rotateToken(token)) };
		});

	const revoke = (token: NamedToken) => change('revoked', () => deleteToken(token));

	function ask(action: 'Rotate' | 'Revoke', token: NamedToken) {
		pending = { action, token };
		confirming = true;
	}
</script>

<Card
	title={administers ? 'Tokens' : 'Your tokens'}
	sub="Scripts and applications authenticate with tokens. A token has the same permissions as its user."
>
	{#if tokens.error !== null}
		<div class="mb-3">
			<ErrorBanner error={tokens.error} tone="warn" what="The tokens could not be loaded" />
		</div>
	{/if}
	{#if created}
		{@const { name, token } = created}
		<!-- After a rotation at the end of a long list, it would be out of sight. -->
		{#key token}<div class="mb-3" {@attach (banner) => banner.scrollIntoView({ block: 'nearest' })}>
				<Banner
					tone="info"
					title="Copy the token {name} now. You won’t be able to see it again."
					inline
				>
					<span class="num break-all">{token}</span>
					{#snippet actions()}<Copy text={token} label="Copy token" />{/snippet}
				</Banner>
			</div>{/key}
	{/if}
	<ul class="divide-y divide-line" aria-label="Tokens">
		{#each tokens.all as token (idOf(token))}
			{@const warning = expiryWarning(token, clock.now)}
			<li class="flex items-center gap-1 py-1.5 text-sm">
				<div class="flex min-w-0 flex-1 flex-wrap items-center gap-x-3 gap-y-1 pr-2">
					<span class="font-medium wrap-anywhere">{label(token)}</span>
					{#if warning !== null}<Pill tone="warn">{sentence(warning)}</Pill>{/if}
					<span class="w-full text-xs text-ink-3 md:ml-auto md:w-auto">
						{token.used === null ? 'Never used' : `Last used ${dateTime(token.used)}`},
						{token.expires === null ? 'never expires' : `valid until ${dateTime(token.expires)}`}
					</span>
				</div>
				<IconButton
					icon={RotateCw}
					label="Rotate {label(token)}"
					onclick={() => ask('Rotate', token)}
				/>
				<IconButton
					icon={Trash}
					label="Revoke {label(token)}"
					onclick={() => ask('Revoke', token)}
				/>
			</li>
		{:else}
			{#if tokens.error === null}<li class="text-sm text-ink-3">No tokens yet.</li>{/if}
		{/each}
	</ul>
	{#if session.me?.user}
		<form
			class="mt-3 flex flex-wrap gap-2"
			onsubmit={(event) => {
				event.preventDefault();
				void create();
			}}
		>
			<Input
				bind:value={name}
				class="flex-1"
				aria-label="Name of the new token"
				placeholder="Name, such as ci"
				maxlength={64}
				autocomplete="off"
				required
			/>
			<Button type="submit">Create token</Button>
		</form>
	{/if}
</Card>

{#if pending !== null}
	{@const { action, token } = pending}
	{@const run = action === 'Rotate' ? rotate : revoke}
	<Dialog bind:open={confirming} title="{action} the token {label(token)}?" size="sm">
		<p class="text-ink-2">
			{action === 'Rotate'
				? 'This creates a new token. The current token stays valid for at most an hour, so update your applications before then.'
				: 'Applications that use this token will lose access immediately.'}
		</p>
		{#snippet footer()}
			<Button variant="ghost" onclick={() => (confirming = false)}>Cancel</Button>
			<Button variant="danger" onclick={() => run(token)}>{action}</Button>
		{/snippet}
	</Dialog>
{/if}

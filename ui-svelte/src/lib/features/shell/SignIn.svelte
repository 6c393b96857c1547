<script lang="ts">
	// The sign-in page. Only a password needs a quorum, because it creates a login token.
	import { ApiError, messageOf } from '$lib/api/client';
	import { sentence } from '$lib/format/sentence';
	import { session } from '$lib/state/session.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Logo from './Logo.svelte';

	const UNAVAILABLE = ['no_quorum', 'no_leader', 'not_ready', 'timeout'];

	let withToken = $state(false);
	let user = $state('');
	let password = $state('');
	let token = $state('');
	let busy = $state(false);
	let error = $state<string | null>(null);
	let noQuorum = $state(false);

	async function submit(event: SubmitEvent) {
		event.preventDefault();
		if (busy) return;
		[busy, error] = [true, null];
		try {
			await (withToken ? session.useToken(token.trim()) : session.signIn(user, password));
		} catch (failure) {
			const code = failure instanceof ApiError ? failure.code : '';
			if (!withToken && UNAVAILABLE.includes(code)) noQuorum = withToken = true;
			else if (withToken && code === 'unauthorized') error = 'The token is invalid or has expired';
			else error = sentence(messageOf(failure));
		} finally {
			busy = false;
		}
	}
</script>

<!-- It covers the page whose session has expired, with its open dialogs, and cannot be closed. -->
<dialog
	aria-label="Sign in"
	class="grid size-full max-h-none max-w-none place-items-center bg-canvas p-4 text-ink"
	{@attach (dialog) => dialog.showModal()}
	onclose={(event) => event.currentTarget.isConnected && event.currentTarget.showModal()}
>
	<form class="w-full max-w-sm space-y-4 card p-6" onsubmit={submit}>
		<div class="flex items-center gap-2.5">
			<Logo />
			<div class="min-w-0">
				<h1 class="text-lg font-semibold tracking-tight">Sign in to Axon</h1>
				<p class="num text-xs wrap-anywhere text-ink-3">{session.clusterName}</p>
			</div>
		</div>
		{#if session.me !== null && !noQuorum}
			<p class="text-sm text-ink-2">
				Your session has expired, or the cluster now requires you to sign in.
			</p>
		{/if}
		{#if noQuorum}
			<Banner tone="warn" role="alert" inline title="The cluster has no quorum">
				You can’t sign in with a password until the quorum is restored. Use the node’s token or one
				of your named tokens instead.
			</Banner>
		{/if}
		{#if withToken}
			<Field
				label="Token"
				hint="Paste a user token, or the contents of the node’s --token-file or launcher.token. The token is stored until you close this tab."
				{error}
			>
				<Input bind:value={token} type="password" mono required autofocus autocomplete="off" />
			</Field>
		{:else}
			<Field label="User">
				<Input bind:value={user} required autofocus autocomplete="username" autocapitalize="off" />
			</Field>
			<Field label="Password" {error}>
				<Input bind:value={password} type="password" required autocomplete="current-password" />
			</Field>
		{/if}
		<Button variant="primary" type="submit" class="w-full" {busy}>Sign in</Button>
		<Button
			variant="ghost"
			size="sm"
			class="w-full"
			onclick={() => ([withToken, error] = [!withToken, null])}
			>{withToken ? 'Use a password instead' : 'Use a token instead'}</Button
		>
	</form>
</dialog>

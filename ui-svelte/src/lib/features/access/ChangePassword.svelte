<!-- Changes the password of the user who is signed in. -->
<script lang="ts">
	import { changePassword } from '$lib/api/access';
	import { token } from '$lib/api/credentials';
	import { isUnknown } from '$lib/api/problem';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let { onclose }: { onclose: () => void } = $props();

	const form = $props.id();
	let open = $state(true);
	let current = $state('');
	let password = $state('');
	let repeated = $state('');
	let busy = $state(false);
	let mismatch = $state<string | null>(null);
	let error = $state.raw<unknown>(null);

	async function save() {
		error = null;
		mismatch = repeated === password ? null : 'The passwords don’t match.';
		if (mismatch !== null) return;

		busy = true;
		try {
			const renewed = await changePassword(current, password);
			token.set(renewed.token, token.isLoginToken() ? 'login' : 'pasted');
			session.refresh();
			toasts.add({ tone: 'ok', title: 'Password changed' });
			open = false;
		} catch (failure) {
			error = failure;
		} finally {
			busy = false;
		}
	}
</script>

<Dialog
	bind:open
	title="Change password"
	description="You will stay signed in here, but your other sessions will be signed out. Your tokens remain valid."
	size="sm"
	{onclose}
>
	<form
		id={form}
		class="space-y-4"
		onsubmit={(event) => {
			event.preventDefault();
			if (!busy) void save();
		}}
	>
		<Field label="Current password">
			<Input bind:value={current} type="password" autocomplete="current-password" required />
		</Field>
		<Field label="New password" hint="At least 8 characters by default">
			<Input bind:value={password} type="password" autocomplete="new-password" required />
		</Field>
		<Field label="Repeat the new password" error={mismatch}>
			<Input bind:value={repeated} type="password" autocomplete="new-password" required />
		</Field>
		{#if error !== null}
			<ErrorBanner
				{error}
				what={isUnknown(error)
					? 'The password may have been changed'
					: 'The password was not changed'}
			/>
		{/if}
		<!-- Tells a password manager whose password this is. -->
		<input hidden readonly autocomplete="username" value={session.me?.user} />
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" {form} {busy}>Change password</Button>
	{/snippet}
</Dialog>

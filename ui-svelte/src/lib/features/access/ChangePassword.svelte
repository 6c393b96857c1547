<!-- Changes the password of the user who is signed in. -->
<script lang="ts">
	import { changePassword } from '$lib/api/access';
	import { token } from '$lib/api/credentials';
	import { session } from '$lib/state/session.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let { onclose }: { onclose: () => void } = $props();

	let current = $state('');
	let password = $state('');
	let repeated = $state('');
	let mismatch = $state<string | null>(null);

	function validate(): boolean {
		mismatch = repeated === password ? null : 'The passwords don’t match.';
		return mismatch === null;
	}

	async function run() {
		const renewed = await changePassword(current, password);
		token.set(renewed.token, token.isLoginToken() ? 'login' : 'pasted');
		session.refresh();
		toasts.add({ tone: 'ok', title: 'Password changed' });
	}
</script>

<ActionDialog
	title="Change password"
	description="You will stay signed in here, but your other sessions will be signed out. Your tokens remain valid."
	size="sm"
	deed={{ subject: 'The password', verb: 'changed' }}
	confirm="Change password"
	{validate}
	{run}
	{onclose}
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
	<!-- Tells a password manager whose password this is. -->
	<input hidden readonly autocomplete="username" value={session.me?.user} />
</ActionDialog>

<!-- Creates or changes a user. -->
<script lang="ts">
	import { putUser, type Role, type User } from '$lib/api/access';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';

	type Props = {
		/** The user to change; null: a new one. */
		user: User | null;
		roles: readonly Role[];
		/** Called when the list may be out of date. */
		onchange: () => void;
		onclose: () => void;
	};

	let { user, roles, onchange, onclose }: Props = $props();

	// The dialog is for one user, for as long as it is open.
	// svelte-ignore state_referenced_locally
	let name = $state(user?.name ?? '');
	// svelte-ignore state_referenced_locally
	let chosen = $state<string[]>(user?.roles ?? []);
	let password = $state('');

	/** A chosen role that was removed meanwhile keeps its checkbox, so that it can be cleared. */
	const offered = $derived(new Set([...roles.map((role) => role.name), ...chosen]));

	function choose(role: string, on: boolean) {
		chosen = on ? [...chosen, role] : chosen.filter((other) => other !== role);
	}
</script>

<ActionDialog
	title={user ? `Edit ${user.name}` : 'Add user'}
	deed={{ subject: 'The user', verb: 'saved' }}
	confirm="Save"
	run={() => putUser(user, name, { roles: chosen, ...(password === '' ? {} : { password }) })}
	onattempt={onchange}
	{onclose}
>
	{#if !user}
		<Field label="Name" hint="Letters, digits, -, _, . and @">
			<Input bind:value={name} maxlength={64} autocomplete="off" required autofocus />
		</Field>
	{/if}
	<Field
		label={user?.has_password ? 'New password' : 'Password'}
		hint={user
			? 'Leave this empty to keep the current password. Changing the password signs the user out.'
			: 'At least 8 characters by default'}
	>
		<Input bind:value={password} type="password" autocomplete="new-password" />
	</Field>
	<fieldset class="min-w-0 space-y-2">
		<legend class="mb-1 text-sm font-medium">Roles</legend>
		{#each offered as role (role)}
			<div>
				<Checkbox
					label={role}
					checked={chosen.includes(role)}
					onchange={(event) => choose(role, event.currentTarget.checked)}
				/>
			</div>
		{:else}
			<p class="text-sm text-ink-2">
				There are no roles yet. Close this dialog and choose Add role first.
			</p>
		{/each}
	</fieldset>
</ActionDialog>

<!-- Creates or changes a user. -->
<script lang="ts">
	import { putUser, type Role, type User } from '$lib/api/access';
	import { ApiError } from '$lib/api/client';
	import Button from '$lib/ui/Button.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import NotSaved from '$lib/ui/NotSaved.svelte';

	type Props = {
		/** The user to change; null: a new one. */
		user: User | null;
		roles: readonly Role[];
		/** Called when the list may be out of date. */
		onchange: () => void;
		onclose: () => void;
	};

	let { user, roles, onchange, onclose }: Props = $props();

	const form = $props.id();
	let open = $state(true);
	// The dialog is for one user, for as long as it is open.
	// svelte-ignore state_referenced_locally
	let name = $state(user?.name ?? '');
	// svelte-ignore state_referenced_locally
	let chosen = $state<string[]>(user?.roles ?? []);
	let password = $state('');
	let busy = $state(false);
	let error = $state.raw<ApiError | null>(null);

	/** A chosen role that was removed meanwhile keeps its checkbox, so that it can be cleared. */
	const offered = $derived(new Set([...roles.map((role) => role.name), ...chosen]));

	async function save() {
		busy = true;
		error = null;
		try {
			await putUser(user, name, { roles: chosen, ...(password === '' ? {} : { password }) });
			onchange();
			open = false;
		} catch (failure) {
			if (!(failure instanceof ApiError)) throw failure;
			error = failure;
			// Somebody else may have added, changed or removed it.
			onchange();
		} finally {
			busy = false;
		}
	}

	function choose(role: string, on: boolean) {
		chosen = on ? [...chosen, role] : chosen.filter((other) => other !== role);
	}
</script>

<Dialog bind:open title={user ? `Edit ${user.name}` : 'Add user'} {onclose}>
	<form
		id={form}
		class="space-y-4"
		onsubmit={(event) => {
			event.preventDefault();
			void save();
		}}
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
		<fieldset class="space-y-2">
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
		{#if error}<NotSaved {error} kind="user" />{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" {form} {busy}>Save</Button>
	{/snippet}
</Dialog>

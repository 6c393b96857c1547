<!-- Creates or changes a role. -->
<script lang="ts">
	import { putRole, type Role } from '$lib/api/access';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { parseLines, toLine } from './permissions';

	type Props = {
		/** The role to change; null: a new one. */
		role: Role | null;
		/** Whether this is the cluster's first role. The form then suggests an administrator's role. */
		isFirst: boolean;
		/** Called when the list may be out of date. */
		onchange: () => void;
		onclose: () => void;
	};

	let { role, isFirst, onchange, onclose }: Props = $props();

	/** On its own, `admin` gives no access to keys or nodes. */
	const FULL_ACCESS = 'read *\nwrite *\noperator\nadmin';

	const id = $props.id();
	// The dialog is for one role, for as long as it is open.
	// svelte-ignore state_referenced_locally
	let name = $state(role?.name ?? (isFirst ? 'admin' : ''));
	// svelte-ignore state_referenced_locally
	let lines = $state(role?.permissions.map(toLine).join('\n') ?? (isFirst ? FULL_ACCESS : ''));

	const parsed = $derived(parseLines(lines));
	const permissions = $derived(typeof parsed === 'string' ? [] : parsed);
	const invalid = $derived(typeof parsed === 'string' ? parsed : null);
</script>

<ActionDialog
	title={role ? `Edit ${role.name}` : 'Add role'}
	deed={{ subject: 'The role', verb: 'saved' }}
	confirm="Save"
	disabledReason={invalid}
	run={() => putRole(role, name, permissions)}
	onattempt={onchange}
	{onclose}
>
	{#if !role}
		<Field label="Name" hint="Letters, digits, -, _, . and @">
			<Input bind:value={name} maxlength={64} autocomplete="off" required autofocus />
		</Field>
	{/if}
	<div>
		<label for="{id}-permissions" class="mb-1 block text-sm font-medium">Permissions</label>
		<textarea
			id="{id}-permissions"
			class="control w-full num"
			rows="6"
			spellcheck="false"
			aria-describedby="{id}-hint"
			bind:value={lines}></textarea>
		<p id="{id}-hint" class="mt-1 text-xs text-ink-3">
			Separate permissions with line breaks or commas. After “read” or “write”, add a prefix (“read
			config/*”), a single key (“write =lock”), a range (“read a..m”), or “*” for all keys. Use
			“monitor” to view the cluster’s status, “operator” to manage nodes, and “admin” to manage
			users.
		</p>
		<p class="mt-1 text-xs wrap-anywhere text-crit" aria-live="polite">{invalid ?? ''}</p>
	</div>
</ActionDialog>

<!-- Creates or changes a role. -->
<script lang="ts">
	import { putRole, type Role } from '$lib/api/access';
	import { ApiError } from '$lib/api/client';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import NotSaved from '$lib/ui/NotSaved.svelte';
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
	const FULL_ACCESS = 'read\nwrite\noperator\nadmin';

	const form = $props.id();
	let open = $state(true);
	// The dialog is for one role, for as long as it is open.
	// svelte-ignore state_referenced_locally
	let name = $state(role?.name ?? (isFirst ? 'admin' : ''));
	// svelte-ignore state_referenced_locally
	let lines = $state(role?.permissions.map(toLine).join('\n') ?? (isFirst ? FULL_ACCESS : ''));
	let busy = $state(false);
	let rejected = $state.raw<ApiError | null>(null);

	const permissions = $derived(parseLines(lines));
	const invalid = $derived(typeof permissions === 'string' ? permissions : null);

	async function save() {
		if (typeof permissions === 'string') return;
		busy = true;
		rejected = null;
		try {
			await putRole(role, name, permissions);
			onchange();
			open = false;
		} catch (failure) {
			if (!(failure instanceof ApiError)) throw failure;
			rejected = failure;
			// Somebody else may have added, changed or removed it.
			onchange();
		} finally {
			busy = false;
		}
	}
</script>

<Dialog bind:open title={role ? `Edit ${role.name}` : 'Add role'} {onclose}>
	<form
		id={form}
		class="space-y-4"
		onsubmit={(event) => {
			event.preventDefault();
			void save();
		}}
	>
		{#if !role}
			<Field label="Name" hint="Letters, digits, -, _, . and @">
				<Input bind:value={name} maxlength={64} autocomplete="off" required autofocus />
			</Field>
		{/if}
		<div>
			<label for="{form}-permissions" class="mb-1 block text-sm font-medium">Permissions</label>
			<textarea
				id="{form}-permissions"
				class="control w-full num"
				rows="6"
				spellcheck="false"
				aria-describedby="{form}-hint"
				bind:value={lines}></textarea>
			<p id="{form}-hint" class="mt-1 text-xs text-ink-3">
				Enter one permission per line. “read” and “write” apply to all keys, unless you add a prefix
				(“read config/”) or a single key (“write =lock”). Use “monitor” to view the cluster’s
				status, “operator” to manage nodes, and “admin” to manage users.
			</p>
			<p class="mt-1 text-xs text-crit" aria-live="polite">{invalid ?? ''}</p>
		</div>
		{#if rejected}<NotSaved error={rejected} kind="role" />{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" {form} {busy} disabledReason={invalid}>Save</Button>
	{/snippet}
</Dialog>

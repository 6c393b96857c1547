<!-- Creates a token. An administrator can create one for any user. -->
<script lang="ts">
	import { createToken } from '$lib/api/access';
	import { COUNT } from '$lib/format/exact';
	import { Action } from '$lib/state/action.svelte';
	import { session } from '$lib/state/session.svelte';
	import ActionOutcome from '$lib/ui/ActionOutcome.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Select from '$lib/ui/Select.svelte';

	type Props = {
		/** The users for whom a token can be created. */
		users: readonly string[];
		oncreated: (token: { user: string; name: string; token: string }) => void;
		onattempt: () => void;
	};

	let { users, oncreated, onattempt }: Props = $props();

	const action = new Action();

	let chosen = $state(session.me?.user ?? '');
	let name = $state('');
	let typedDays = $state('90');

	const user = $derived(chosen || (users[0] ?? ''));
	const days = $derived(COUNT.parse(typedDays));

	async function create(event: SubmitEvent) {
		event.preventDefault();
		if (days === null) return;

		event.submitter?.focus();
		await action.run({ subject: `The token ${user}/${name}`, verb: 'created' }, async () => {
			const { token } = await createToken({ user, name, expires_in_days: days });
			oncreated({ user, name, token });
			name = '';
		});
		onattempt();
	}
</script>

<form class="mt-3 flex flex-wrap items-end gap-2" onsubmit={create}>
	<fieldset disabled={action.busy} class="flex min-w-0 flex-1 basis-72 flex-wrap items-end gap-2">
		{#if session.may('admin')}
			<div class="w-40">
				<Field label="For the user">
					<Select
						options={users.map((value) => ({ value, label: value }))}
						bind:value={() => user, (value) => (chosen = value)}
					/>
				</Field>
			</div>
		{/if}
		<div class="min-w-40 flex-1">
			<Field label="Name of the new token">
				<Input bind:value={name} placeholder="ci" maxlength={64} autocomplete="off" required />
			</Field>
		</div>
		<div class="w-28">
			<Field label="Valid for days">
				<Input bind:value={typedDays} mono inputmode="numeric" required />
			</Field>
		</div>
	</fieldset>
	<Button
		type="submit"
		busy={action.busy}
		disabledReason={days === null ? 'Enter a whole number of days' : null}>Create token</Button
	>
	<div class="w-full empty:hidden"><ActionOutcome {action} /></div>
</form>

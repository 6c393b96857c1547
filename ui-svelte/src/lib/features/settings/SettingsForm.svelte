<!-- Shows the settings of the cluster, and lets an operator change them. -->
<script lang="ts">
	import { untrack } from 'svelte';
	import { changeSettings, getSettings, type Settings } from '$lib/api/settings';
	import { live } from '$lib/live/cluster.svelte';
	import { Action } from '$lib/state/action.svelte';
	import { session } from '$lib/state/session.svelte';
	import ActionOutcome from '$lib/ui/ActionOutcome.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import ConfirmChange from './ConfirmChange.svelte';
	import { edits } from './edits.svelte';
	import {
		fieldErrorOf,
		HISTORY_LIMITS,
		isRisky,
		LIMITS,
		OTHER_LIMITS,
		readForm,
		toForm,
		type FieldErrors,
		type Form,
		type Limit
	} from './form';

	let { saved, reload }: { saved: Settings; reload: () => Promise<void> } = $props();

	const DEED = { subject: 'The settings', verb: 'saved', plural: true };

	const action = new Action();

	/** Whether the user has tried to save the fields as they are. */
	let isSubmitted = $state(false);
	/** The change that waits for a confirmation, and the settings that it replaces. */
	let pending = $state.raw<{ change: Partial<Settings>; current: Settings } | null>(null);

	const readonly = $derived(!session.may('operator'));
	const stored = $derived(toForm(saved));
	const form: Form = $derived({ ...stored, ...(readonly ? {} : edits.fields) });
	const typed = $derived(readForm(form, saved));
	const isValid = $derived(Object.keys(typed.errors).length === 0);
	const isUnchanged = $derived(isValid && Object.keys(typed.change).length === 0);
	const reason = $derived(isUnchanged ? 'There are no changes to save' : live.canWrite.reason);

	const rejected = $derived(fieldErrorOf(action.failure?.error));
	const errors: FieldErrors = $derived(isSubmitted ? { ...rejected, ...typed.errors } : {});

	function edit<Name extends keyof Form>(name: Name, value: Form[Name]) {
		const fields = Object.entries({ ...edits.fields, [name]: value });
		const changed = fields.filter(([name, value]) => value !== stored[name as keyof Form]);
		edits.fields = Object.fromEntries(changed);
	}

	// An edit ends once it is stored, even if the response to its save was lost. Otherwise it would
	// later revert the change of another operator.
	const storedText = $derived(JSON.stringify(stored));
	$effect(() => {
		void storedText;
		untrack(() => {
			const isUnsaved = ([name]: [string, unknown]) => name in typed.change || name in typed.errors;
			edits.fields = Object.fromEntries(Object.entries(edits.fields).filter(isUnsaved));
		});
	});

	async function submit(event: SubmitEvent) {
		event.preventDefault();
		isSubmitted = true;
		if (reason !== null || !isValid) return;

		const { change } = typed;
		await action.run(DEED, async () => {
			// Another operator may have raised a limit since the last poll.
			const current = await getSettings();
			if (isRisky(change, current)) pending = { change, current };
			else await save(change);
		});
	}

	async function save(change: Partial<Settings>) {
		await changeSettings(change);
		await reload();

		isSubmitted = false;
		session.refresh();
		toasts.add({ tone: 'ok', title: 'Settings saved' });
	}
</script>

{#snippet limits(names: readonly Limit[])}
	<div class="grid gap-3 sm:grid-cols-2">
		{#each names as name (name)}
			<Field label={LIMITS[name].label} hint={LIMITS[name].hint} error={errors[name]}>
				<Input
					bind:value={() => form[name], (text) => edit(name, text ?? '')}
					mono
					{readonly}
					autocomplete="off"
					spellcheck="false"
				/>
			</Field>
		{/each}
	</div>
{/snippet}

<form class="max-w-3xl space-y-4" onsubmit={submit}>
	<Card title="Cluster">
		<div class="space-y-3">
			<Field label="Name" hint="Shown on every page and in alerts." error={errors.name}>
				<Input
					bind:value={() => form.name, (text) => edit('name', text ?? '')}
					{readonly}
					autocomplete="off"
				/>
			</Field>
			<Checkbox
				bind:checked={
					() => form.archive_expected, (checked) => edit('archive_expected', checked ?? false)
				}
				label="Warn if a node has no archive"
				disabled={readonly}
			/>
		</div>
	</Card>
	<Card title="History" sub="Old versions are kept until a limit is reached or disk space runs low">
		{@render limits(HISTORY_LIMITS)}
	</Card>
	<Card title="Limits">{@render limits(OTHER_LIMITS)}</Card>
	<ActionOutcome {action} explained={rejected !== null} />
	{#if !readonly}
		<div class="flex items-center gap-2">
			<Button variant="primary" type="submit" busy={action.busy} disabledReason={reason}
				>Save</Button
			>
			{#if !isUnchanged}
				<Button variant="ghost" onclick={() => (edits.fields = {})}>Discard changes</Button>
			{/if}
		</div>
	{/if}
</form>

{#if pending !== null}
	{@const { change, current } = pending}
	<ConfirmChange
		{change}
		{current}
		deed={DEED}
		run={() => save(change)}
		onclose={() => (pending = null)}
	/>
{/if}

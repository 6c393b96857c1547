<!-- Shows the settings of the cluster, and lets an operator change them. -->
<script lang="ts">
	import { isUnknown } from '$lib/api/problem';
	import { changeSettings, getSettings, type Settings } from '$lib/api/settings';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import {
		fieldErrorOf,
		HISTORY_LIMITS,
		historyCuts,
		LIMITS,
		OTHER_LIMITS,
		readForm,
		toForm,
		type FieldErrors,
		type Limit
	} from './form';

	/** `settings`: those that the form starts with. */
	let { settings }: { settings: Settings } = $props();

	// svelte-ignore state_referenced_locally
	let saved = $state.raw(settings);
	// svelte-ignore state_referenced_locally
	let form = $state(toForm(settings));
	let busy = $state(false);
	let errors = $state.raw<FieldErrors>({});
	/** An error that belongs to no field. */
	let failure = $state.raw<unknown>(null);
	let confirming = $state(false);
	/** The change to confirm, and how it shortens the history. */
	let pending = $state.raw<{ change: Partial<Settings>; cuts: string[] } | null>(null);

	const readonly = $derived(!session.may('operator'));
	const typed = $derived(readForm(form, saved));
	const isValid = $derived(Object.keys(typed.errors).length === 0);
	const isUnchanged = $derived(isValid && Object.keys(typed.change).length === 0);
	const reason = $derived(isUnchanged ? 'There are no changes to save' : live.canWrite.reason);

	async function submit() {
		errors = typed.errors;
		failure = null;
		if (!isValid) return;

		// Another operator may have raised a limit since this page was loaded.
		const { change } = typed;
		const cuts = historyCuts(change, await getSettings());
		if (cuts.length === 0) return save(change);

		pending = { change, cuts };
		confirming = true;
	}

	async function save(change: Partial<Settings>) {
		confirming = false;
		saved = await changeSettings(change);
		form = toForm(saved);
		session.refresh();
		toasts.add({ tone: 'ok', title: 'Settings saved' });
	}

	/** Runs a step of saving, and shows its error. */
	async function attempt(step: () => Promise<void>) {
		busy = true;
		try {
			await step();
		} catch (error) {
			const rejected = fieldErrorOf(error);
			if (rejected === null) failure = error;
			else errors = rejected;
		} finally {
			busy = false;
		}
	}
</script>

{#snippet limits(names: readonly Limit[])}
	<div class="grid gap-3 sm:grid-cols-2">
		{#each names as name (name)}
			<Field label={LIMITS[name].label} hint={LIMITS[name].hint} error={errors[name]}>
				<Input bind:value={form[name]} mono {readonly} autocomplete="off" spellcheck="false" />
			</Field>
		{/each}
	</div>
{/snippet}

<form
	class="max-w-3xl space-y-4"
	onsubmit={(event) => {
		event.preventDefault();
		if (reason === null && !busy) void attempt(submit);
	}}
>
	<Card title="Cluster">
		<div class="space-y-3">
			<Field label="Name" hint="Shown on every page and in alerts." error={errors.name}>
				<Input bind:value={form.name} {readonly} autocomplete="off" />
			</Field>
			<Checkbox
				bind:checked={form.archive_expected}
				label="Warn if a node has no archive"
				disabled={readonly}
			/>
		</div>
	</Card>
	<Card title="History" sub="Old versions are kept until a limit is reached or disk space runs low">
		{@render limits(HISTORY_LIMITS)}
	</Card>
	<Card title="Limits">{@render limits(OTHER_LIMITS)}</Card>
	{#if failure !== null}
		<ErrorBanner
			error={failure}
			what={isUnknown(failure) ? 'The settings may have been saved' : 'The settings were not saved'}
		/>
	{/if}
	{#if !readonly}
		<Button variant="primary" type="submit" {busy} disabledReason={reason}>Save</Button>
	{/if}
</form>

{#if pending !== null}
	{@const { change, cuts } = pending}
	<Dialog bind:open={confirming} title="Shorten the history?" size="sm">
		{#each cuts as cut (cut)}<p class="font-medium">{cut}</p>{/each}
		<p class="mt-2 text-ink-2">
			Whatever exceeds the new limit will be deleted. This cannot be undone. Current values are not
			affected.
		</p>
		{#snippet footer()}
			<Button variant="ghost" onclick={() => (confirming = false)}>Cancel</Button>
			<Button variant="danger" onclick={() => attempt(() => save(change))}>Shorten history</Button>
		{/snippet}
	</Dialog>
{/if}

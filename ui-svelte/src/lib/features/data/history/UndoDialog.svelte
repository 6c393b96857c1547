<script lang="ts">
	// Undoes the changes of a revision or since a time, of a key or a prefix. Shows the plan first.
	import { untrack } from 'svelte';
	import { applyUndo, planUndo, type Selection, type Undo } from '$lib/api/undo';
	import { count, plural } from '$lib/format/count';
	import { fromField, toField, zoneName } from '$lib/format/time';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { actionText } from './undo';
	import UndoPlan from './UndoPlan.svelte';

	type Props = {
		open: boolean;
		keys: Selection['keys'];
		/** The first and the last revision to undo. Default: the user selects the changes. */
		revisions?: { first: number; last: number } | undefined;
		ondone: () => void;
	};

	let { open = $bindable(), keys, revisions, ondone }: Props = $props();

	const BY = [
		{ value: 'time', label: 'Since a time' },
		{ value: 'revision', label: 'One revision' }
	] as const;
	const form = $props.id();

	let by = $state<'time' | 'revision'>('time');
	let typed = $state({ time: '', revision: '', user: '' });
	let partial = $state(false);
	let planned = $state.raw<{ selection: Selection; plan: Undo } | null>(null);
	let failure = $state.raw<{ error: unknown; what: string } | null>(null);
	let busy = $state(false);

	$effect(() => {
		if (!open) return;
		typed = { time: toField(untrack(() => clock.now) - 300_000), revision: '', user: '' };
		partial = false;
		failure = null;
	});
	$effect(() => {
		if (revisions && selection) untrack(preview);
	});

	const title = $derived.by(() => {
		if ('key' in keys) return `Undo changes to ${keyLabel(keys.key)}`;
		if (keys.prefix.length === 0) return 'Undo changes';
		return `Undo changes under ${keyLabel(keys.prefix)}`;
	});

	const selection = $derived.by((): Selection | null => {
		if (revisions) return { keys, partial, revision: revisions.first, until: revisions.last };

		const since = fromField(typed.time);
		const common = { keys, user: typed.user.trim() || undefined, partial };
		if (by === 'time') return since === null ? null : { ...common, since };
		const digits = typed.revision.replace(/[\s,]/g, '');
		return /^[1-9]\d{0,14}$/.test(digits) ? { ...common, revision: Number(digits) } : null;
	});
	/** A plan holds only for what is in the fields. */
	const plan = $derived(planned?.selection === selection ? planned?.plan : undefined);

	async function attempt(what: string, work: (selection: Selection) => Promise<void>) {
		if (selection === null) return;
		[busy, failure] = [true, null];
		await work(selection).catch((error: unknown) => (failure = { error, what }));
		busy = false;
	}

	function preview(event?: SubmitEvent) {
		event?.preventDefault();
		void attempt('The preview could not be loaded', async (selection) => {
			planned = { selection, plan: await planUndo(selection) };
		});
	}

	const apply = (until: number) =>
		attempt('The undo did not finish and can safely be retried', async (selection) => {
			const done = await applyUndo('since' in selection ? { ...selection, until } : selection);
			open = false;
			const text = `${count(done.skipped_count)} skipped. Revision ${count(done.revision)}`;
			toasts.add({
				tone: 'ok',
				title: `Undid changes to ${plural(done.restore_count, 'key')}`,
				text
			});
			ondone();
		});
</script>

<Dialog
	bind:open
	size="lg"
	{title}
	description="Restores the previous values, leases and expiry times. A revision is skipped if any of its keys has changed again since."
>
	<form id={form} class="space-y-4" onsubmit={preview}>
		{#if revisions}
			{@const { first, last } = revisions}
			<p>
				{first === last
					? `Revision ${count(first)}`
					: `Revisions ${count(first)} to ${count(last)}`}
			</p>
		{:else}
			<Segmented label="Changes to undo" options={BY} bind:value={by} />
			<div class="grid gap-3 sm:grid-cols-2">
				{#if by === 'time'}
					<Field label="Since" hint={zoneName()}>
						<Input type="datetime-local" step="1" mono bind:value={typed.time} />
					</Field>
				{:else}
					<Field label="Revision"
						><Input mono inputmode="numeric" bind:value={typed.revision} /></Field
					>
				{/if}
				<Field label="User" hint="Leave empty to include all users">
					<Input bind:value={typed.user} autocomplete="off" autocapitalize="off" />
				</Field>
			</div>
		{/if}
		<Checkbox label="Allow a revision to be partially undone" bind:checked={partial} />
		{#if failure}<ErrorBanner {...failure} />{/if}
		{#if plan}
			{#key plan}<UndoPlan {plan} />{/key}
		{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		{#if plan}
			<Button
				variant="danger"
				{busy}
				disabledReason={plan.restore_count === 0 ? 'Nothing would change' : readOnlyReason(keys)}
				onclick={() => void apply(plan.revision)}>{actionText(plan)}</Button
			>
		{:else}
			<Button
				variant="primary"
				type="submit"
				{form}
				{busy}
				disabledReason={selection === null ? `Enter a ${by} first` : null}>Preview</Button
			>
		{/if}
	{/snippet}
</Dialog>

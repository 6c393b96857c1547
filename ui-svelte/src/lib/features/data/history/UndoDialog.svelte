<script lang="ts">
	// Undoes the changes of a revision or since a time, of a key or a prefix. Shows the plan first.
	import type { Selection } from '$lib/api/undo';
	import { count, plural } from '$lib/format/count';
	import { COUNT } from '$lib/format/exact';
	import { fromField, toField, zoneName } from '$lib/format/time';
	import { undoReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { clock } from '$lib/live/clock.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import BatchProgress from '../bulk/BatchProgress.svelte';
	import { Batches } from '../bulk/bulk.svelte';
	import BulkDialog from '../bulk/BulkDialog.svelte';
	import { actionText, type Span } from './undo';
	import { UndoJob } from './undo-job.svelte';
	import UndoPlan from './UndoPlan.svelte';

	type Props = {
		keys: Selection['keys'];
		/** The revisions to undo. Default: the user selects the changes. */
		spans?: readonly Span[] | undefined;
		allowsPartial?: boolean;
		ondone: () => void;
		onclose: () => void;
	};

	let { keys, spans, allowsPartial = false, ondone, onclose }: Props = $props();

	const BY = [
		{ value: 'time', label: 'Since a time' },
		{ value: 'revision', label: 'One revision' }
	] as const;

	let by = $state<'time' | 'revision'>('time');
	const typed = $state({ time: toField(clock.now - 300_000), revision: '', user: '' });
	// svelte-ignore state_referenced_locally
	let partial = $state(allowsPartial);
	/** The selections whose preview was requested. */
	let requested = $state.raw<readonly Selection[] | null>(null);
	/** The job, once it was started. */
	let started = $state.raw<UndoJob | null>(null);

	const title = $derived.by(() => {
		if ('key' in keys) return `Undo changes to ${keyLabel(keys.key)}`;
		if (keys.prefix.length === 0) return 'Undo changes';
		return `Undo changes under ${keyLabel(keys.prefix)}`;
	});

	const selections = $derived.by((): readonly Selection[] => {
		if (spans)
			return spans.map(({ first, last }) => ({ keys, partial, revision: first, until: last }));

		const common = { keys, user: typed.user.trim() || undefined, partial };
		const since = fromField(typed.time);
		const revision = COUNT.parse(typed.revision);
		if (by === 'time') return since === null ? [] : [{ ...common, since }];
		return revision ? [{ ...common, revision }] : [];
	});

	/** A plan holds only for what is in the fields. */
	const isPreviewed = $derived(spans !== undefined || requested === selections);
	const preview = new Resource(async () =>
		isPreviewed ? UndoJob.plan(selections) : null
	).follow();
	const job = $derived(started ?? preview.value);

	const reason = $derived.by(() => {
		if (!isPreviewed) return selections.length === 0 ? `Enter a ${by} first` : null;
		if (job === null) return 'The preview has not loaded yet';
		return job.plan.restore_count === 0 ? 'Nothing would change' : undoReason(keys);
	});

	const spanText = ({ first, last }: Span) =>
		first === last ? count(first) : `${count(first)} to ${count(last)}`;

	async function apply(applied: UndoJob) {
		started = applied;
		await applied.run();
		ondone();
		if (applied.batches.stage !== 'done') return;

		const text = `${count(applied.skipped)} skipped. Revision ${count(applied.revision)}`;
		toasts.add({ tone: 'ok', title: `Undid changes to ${plural(applied.restored, 'key')}`, text });
		onclose();
	}
</script>

<BulkDialog
	size="lg"
	{title}
	description="Restores the previous values, leases and expiry times. A revision is skipped if any of its keys has changed again since."
	batches={job?.batches ?? new Batches()}
	confirm={job ? actionText(job.plan) : 'Preview'}
	danger={job !== null}
	disabledReason={reason}
	onconfirm={() => (job ? apply(job) : (requested = selections))}
	{onclose}
>
	{#if started}
		<BatchProgress
			batches={started.batches}
			label="Keys restored"
			done={started.restored}
			total={started.plan.restore_count}
			failure="The undo did not finish. Undo the same changes again to restore the rest"
		/>
	{:else}
		{#if spans}
			{@const isOne = spans.length === 1 && spans[0]?.first === spans[0]?.last}
			<p>{isOne ? 'Revision' : 'Revisions'} {spans.map(spanText).join(', ')}</p>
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
		{#if isPreviewed}
			<Loaded resource={preview} what="The preview">
				{#snippet children(planned)}
					{#if planned}{#key planned}<UndoPlan plan={planned.plan} />{/key}{/if}
				{/snippet}
			</Loaded>
		{/if}
	{/if}
</BulkDialog>

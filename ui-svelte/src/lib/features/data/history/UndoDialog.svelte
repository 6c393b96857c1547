<script lang="ts">
	// Undoes the changes of a revision or since a time, under a prefix or by a user. Shows the plan first.
	import { untrack } from 'svelte';
	import { decodeText } from '$lib/api/base64';
	import { applyUndo, planUndo, type Selection, type Undo } from '$lib/api/undo';
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import { fromField, toField, zoneName } from '$lib/format/time';
	import type { Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	type Props = { open: boolean; prefix: Bytes; ondone: () => void };

	let { open = $bindable(), prefix, ondone }: Props = $props();

	const BY = [
		{ value: 'time', label: 'Since a time' },
		{ value: 'revision', label: 'One revision' }
	] as const;
	const SKIPPED = {
		changed: 'changed again later',
		linked: 'changed together with such a key',
		too_large: 'its revision is too large for one step',
		lease_ended: 'its lease has ended',
		lock: 'part of a lock'
	};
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

	const selection = $derived.by((): Selection | null => {
		const [since, common] = [
			fromField(typed.time),
			{ prefix, user: typed.user.trim() || undefined, partial }
		];
		if (by === 'time') return since === null ? null : { ...common, since };
		const digits = typed.revision.replace(/[\s,]/g, '');
		return /^[1-9]\d{0,14}$/.test(digits) ? { ...common, revision: Number(digits) } : null;
	});
	/** A plan holds only for what is in the fields. */
	const plan = $derived(planned?.selection === selection ? planned?.plan : undefined);
	const rows = $derived([
		...(plan?.restore ?? []).map((one) => ({
			...one,
			text: one.deletes ? 'Deleted' : `Back to revision ${count(one.to)}`
		})),
		...(plan?.skipped ?? []).map((one) => ({
			...one,
			text: `Skipped: ${SKIPPED[one.reason]}${one.user ? ` by ${one.user}` : ''}`
		}))
	]);

	async function attempt(what: string, work: (selection: Selection) => Promise<void>) {
		if (selection === null) return;
		[busy, failure] = [true, null];
		await work(selection).catch((error: unknown) => (failure = { error, what }));
		busy = false;
	}

	function preview(event: SubmitEvent) {
		event.preventDefault();
		void attempt('The undo could not be planned', async (selection) => {
			planned = { selection, plan: await planUndo(selection) };
		});
	}

	const apply = (until: number) =>
		attempt('The undo is incomplete, and safe to repeat', async (selection) => {
			const done = await applyUndo('since' in selection ? { ...selection, until } : selection);
			open = false;
			const text = `${count(done.skipped_count)} skipped. Revision ${count(done.revision)}`;
			toasts.add({ tone: 'ok', title: `Restored ${plural(done.restore_count, 'key')}`, text });
			ondone();
		});
</script>

<Dialog
	bind:open
	size="lg"
	title={prefix.length === 0 ? 'Undo changes' : `Undo changes under ${display(prefix).text}`}
	description="Keys get back their values and leases. A revision is skipped if one of its keys was changed again later."
>
	<form id={form} class="space-y-4" onsubmit={preview}>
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
			<Field label="User" hint="Empty: all users">
				<Input bind:value={typed.user} autocomplete="off" autocapitalize="off" />
			</Field>
		</div>
		<Checkbox
			label="Restore what is possible, even if that undoes only a part of a revision"
			bind:checked={partial}
		/>
		{#if failure}<ErrorBanner {...failure} />{/if}
		{#if plan}
			{@const more = plan.restore_count + plan.skipped_count - rows.length}
			<p role="status">
				{plural(plan.restore_count, 'key')} would be restored, {count(plan.skipped_count)} skipped.
			</p>
			<ul class="divide-y divide-line text-xs" aria-label="Plan">
				{#each rows as { key, key_encoding, text }, at (at)}
					<li class="flex gap-3 py-1">
						<span class="min-w-0 flex-1 truncate num"
							>{display(decodeText(key, key_encoding)).text}</span
						>
						<span class="text-ink-2">{text}</span>
					</li>
				{/each}
				{#if more > 0}<li class="py-1 text-ink-3">… and {count(more)} more</li>{/if}
			</ul>
		{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		{#if plan}
			<Button
				variant="danger"
				{busy}
				disabledReason={plan.restore_count === 0
					? 'Nothing would change'
					: readOnlyReason({ prefix })}
				onclick={() => void apply(plan.revision)}
				>Restore {plural(plan.restore_count, 'key')}</Button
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

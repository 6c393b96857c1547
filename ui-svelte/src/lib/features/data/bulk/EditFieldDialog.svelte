<script lang="ts">
	// Sets a field in all JSON values of a prefix: shows what would change, then changes them in batches.
	import { problemText } from '$lib/api/problem';
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { jsonError } from '../value/json';
	import { FieldEdit } from './field-edit.svelte';
	import StepsView from './StepsView.svelte';

	type Props = { open: boolean; prefix: Bytes; ondone: () => void };

	let { open = $bindable(), prefix, ondone }: Props = $props();

	const UNDO_MS = 15_000;

	let path = $state('');
	let value = $state('');
	let job = $state.raw<FieldEdit | null>(null);

	$effect(() => {
		if (!open) return;
		path = value = '';
		job = null;
	});

	const stage = $derived(job?.steps.stage ?? 'ready');
	const busy = $derived(stage === 'running' || stage === 'stuck');
	const invalid = $derived(value === '' ? null : jsonError(value));
	const reason = $derived.by(() => {
		if (path === '') return 'Enter a field first';
		return value === '' || invalid ? 'Enter a JSON value first' : null;
	});

	async function undo(done: FieldEdit) {
		try {
			toasts.add({ tone: 'ok', title: `Restored ${plural(await done.undo(), 'value')}` });
		} catch (failure) {
			toasts.add({ tone: 'crit', ...problemText(failure, 'Undo failed') });
		}
		ondone();
	}

	async function apply(edit: FieldEdit) {
		await edit.run();
		ondone();
		if (edit.steps.stage !== 'done') return;
		open = false;
		const skipped = edit.counts.changes - edit.changed;
		toasts.add({
			tone: skipped > 0 ? 'warn' : 'ok',
			title: `Changed ${plural(edit.changed, 'value')}`,
			text: skipped > 0 ? `${count(skipped)} skipped: modified since the preview` : undefined,
			timeoutMs: UNDO_MS,
			action: { label: 'Undo', run: () => void undo(edit) }
		});
	}
</script>

<Dialog
	bind:open
	size="lg"
	onclose={() => job?.steps.cancel()}
	title="Bulk edit a field"
	description={prefix.length === 0
		? 'In all keys whose value is JSON with this field'
		: `In all keys under ${display(prefix).text} whose value is JSON with this field`}
>
	<form
		id="edit-field"
		class="space-y-4"
		onsubmit={(event) => {
			event.preventDefault();
			if (reason !== null || busy) return;
			job = new FieldEdit(prefix, path, value);
			void job.preview();
		}}
	>
		<div class="grid gap-3 sm:grid-cols-2">
			<Field label="Field" hint="For example limits.max or hosts.0.port">
				<Input
					bind:value={path}
					mono
					autocomplete="off"
					autocapitalize="off"
					spellcheck="false"
					readonly={busy}
					oninput={() => (job = null)}
				/>
			</Field>
			<Field
				label="New value"
				hint="JSON: 5, true, &quot;text&quot;"
				error={invalid ? invalid.message : null}
			>
				<Input
					bind:value
					mono
					autocomplete="off"
					autocapitalize="off"
					spellcheck="false"
					readonly={busy}
					oninput={() => (job = null)}
				/>
			</Field>
		</div>
		{#if job !== null && stage !== 'ready'}
			{@const { changes, same, without } = job.counts}
			{@const reading = job.revision === null}
			<StepsView
				steps={job.steps}
				label={reading ? 'Keys read' : 'Values changed'}
				done={reading ? changes + same + without : job.changed}
				total={reading ? null : changes}
				failure={reading ? 'The keys could not be read' : 'Not all values were changed'}
			/>
		{:else if job !== null}
			{@const { changes, same, without } = job.counts}
			<p role="status">
				{plural(changes, 'value')} would change{#if same > 0}, {count(same)}
					already {same === 1 ? 'has' : 'have'} this value{/if}{#if without > 0},
					{plural(without, 'key')} without this field{/if}.
				{#if changes > job.examples.length}The first {job.examples.length}:{/if}
			</p>
			{#if changes > 0}
				<!-- svelte-ignore a11y_no_noninteractive_tabindex (a scrollable region must be focusable) -->
				<div
					class="max-h-72 overflow-auto rounded-ctl border border-line"
					role="region"
					aria-label="Changed keys"
					tabindex="0"
				>
					<table class="w-full text-xs">
						<thead class="text-left text-ink-3">
							<tr class="border-b border-line">
								<th scope="col" class="px-3 py-1.5 font-medium">Key</th>
								<th scope="col" class="px-3 font-medium">Current</th>
								<th scope="col" class="px-3 font-medium">New</th>
							</tr>
						</thead>
						<tbody class="num">
							{#each job.examples as change (keyId(change.key))}
								<tr class="border-b border-line/70 last:border-0">
									<th scope="row" class="max-w-72 truncate px-3 py-1 text-left font-medium"
										>{display(change.key).text}</th
									>
									<td class="max-w-40 truncate px-3 text-crit">{change.before}</td>
									<td class="max-w-40 truncate px-3 text-ok">{value}</td>
								</tr>
							{/each}
						</tbody>
					</table>
				</div>
			{/if}
		{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		{#if job === null || job.revision === null || job.steps.finished}
			<Button variant="primary" type="submit" form="edit-field" {busy} disabledReason={reason}
				>Preview</Button
			>
		{:else}
			{@const edit = job}
			<Button
				variant="primary"
				{busy}
				disabledReason={edit.counts.changes === 0 ? 'Nothing would change' : live.canWrite.reason}
				onclick={() => void apply(edit)}>Change {plural(edit.counts.changes, 'value')}</Button
			>
		{/if}
	{/snippet}
</Dialog>

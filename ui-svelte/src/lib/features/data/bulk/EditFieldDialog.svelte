<script lang="ts">
	// Sets a field in all JSON values of a prefix: shows what would change, then changes all in one transaction.
	import { problemText } from '$lib/api/problem';
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { live } from '$lib/live/cluster.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { jsonError } from '../value/json';
	import {
		applyChanges,
		CHANGES_MAX,
		fieldText,
		previewField,
		reversed,
		type FieldChange,
		type FieldPreview
	} from './field-edit';

	type Props = { open: boolean; prefix: Bytes; ondone: () => void };

	let { open = $bindable(), prefix, ondone }: Props = $props();

	const UNDO_MS = 15_000;

	let path = $state('');
	let value = $state('');
	let preview = $state.raw<FieldPreview | null>(null);
	let error = $state.raw<unknown>(null);
	let stale = $state(false);
	let busy = $state(false);

	$effect(() => {
		if (!open) return;
		path = value = '';
		preview = null;
		error = null;
		stale = false;
	});

	const invalid = $derived(value === '' ? null : jsonError(value));
	const reason = $derived.by(() => {
		if (path === '') return 'Enter a field first';
		return value === '' || invalid ? 'Enter a JSON value first' : null;
	});
	const changes = $derived(preview?.changes ?? []);
	const applyReason = $derived.by(() => {
		if (preview?.tooMany) return 'Too many keys for one transaction';
		return changes.length === 0 ? 'Nothing would change' : live.canWrite.reason;
	});

	async function show() {
		busy = true;
		error = null;
		stale = false;
		try {
			preview = await previewField(prefix, path, value, new AbortController().signal);
		} catch (failure) {
			error = failure;
		} finally {
			busy = false;
		}
	}

	async function undo(done: readonly FieldChange[], revision: number) {
		try {
			const undone = await applyChanges(reversed(done, revision));
			toasts.add(
				undone === null
					? { tone: 'crit', title: 'Undo failed', text: 'A key was modified concurrently.' }
					: { tone: 'ok', title: `Restored ${plural(done.length, 'value')}` }
			);
			ondone();
		} catch (failure) {
			toasts.add({ tone: 'crit', title: 'Undo failed', text: problemText(failure, '').text });
		}
	}

	async function apply() {
		busy = true;
		error = null;
		try {
			const done = changes;
			const revision = await applyChanges(done);
			if (revision === null) {
				preview = null;
				stale = true;
				return;
			}
			open = false;
			toasts.add({
				tone: 'ok',
				title: `Changed ${plural(done.length, 'value')}`,
				text: `Revision ${count(revision)}`,
				timeoutMs: UNDO_MS,
				action: { label: 'Undo', run: () => void undo(done, revision) }
			});
			ondone();
		} catch (failure) {
			error = failure;
		} finally {
			busy = false;
		}
	}
</script>

<Dialog
	bind:open
	size="lg"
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
			if (reason === null) void show();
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
					oninput={() => (preview = null)}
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
					oninput={() => (preview = null)}
				/>
			</Field>
		</div>
		{#if stale}
			<Banner tone="warn" role="alert" inline title="Nothing was changed">
				A key has been modified since the preview. Preview again.
			</Banner>
		{/if}
		{#if error !== null}<ErrorBanner {error} what="The values were not changed" />{/if}
		{#if preview !== null}
			<p role="status">
				{plural(changes.length, 'value')} would change{#if preview.same > 0}, {count(preview.same)}
					already {preview.same === 1 ? 'has' : 'have'} this value{/if}{#if preview.without > 0},
					{plural(preview.without, 'key')} without this field{/if}.
			</p>
			{#if preview.tooMany}
				<Banner tone="warn" inline title="Too many keys">
					One transaction changes at most {count(CHANGES_MAX)} keys: choose a longer prefix.
				</Banner>
			{/if}
			{#if changes.length > 0}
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
							{#each changes.slice(0, CHANGES_MAX) as change (keyId(change.key))}
								<tr class="border-b border-line/70 last:border-0">
									<th scope="row" class="max-w-72 truncate px-3 py-1 text-left font-medium"
										>{display(change.key).text}</th
									>
									<td class="max-w-40 truncate px-3 text-crit">{fieldText(change.before, path)}</td>
									<td class="max-w-40 truncate px-3 text-ok">{fieldText(change.after, path)}</td>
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
		{#if preview === null}
			<Button variant="primary" type="submit" form="edit-field" {busy} disabledReason={reason}
				>Preview</Button
			>
		{:else}
			<Button variant="primary" {busy} disabledReason={applyReason} onclick={() => void apply()}
				>Change {plural(changes.length, 'value')}</Button
			>
		{/if}
	{/snippet}
</Dialog>

<!-- Creates or changes a quota. -->
<script lang="ts">
	import { putQuota, type Quota } from '$lib/api/settings';
	import { COUNT, SIZE, type Notation } from '$lib/format/exact';
	import { toBytes } from '$lib/format/key';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import NotSaved from '$lib/ui/NotSaved.svelte';
	import { scopeOf } from './quotas';

	type Props = {
		/** The quota to change; null: a new one. */
		quota: Quota | null;
		/** Called when the list may be out of date. */
		onchange: () => void;
		onclose: () => void;
	};

	let { quota, onchange, onclose }: Props = $props();

	const form = $props.id();
	let open = $state(true);
	let isWholeStore = $state(false);
	let typedPrefix = $state('');
	// The dialog is for one quota, for as long as it is open.
	// svelte-ignore state_referenced_locally
	let typedSize = $state(limitText(quota?.bytes_max ?? null, SIZE));
	// svelte-ignore state_referenced_locally
	let typedKeys = $state(limitText(quota?.keys_max ?? null, COUNT));
	let busy = $state(false);
	let errors = $state.raw<{ size?: string | null; keys?: string | null }>({});
	let failure = $state.raw<unknown>(null);

	const prefix = $derived(quota?.prefix ?? toBytes(isWholeStore ? '' : typedPrefix));
	const reason = $derived.by(() => {
		const needsPrefix = quota === null && !isWholeStore;
		if (needsPrefix && typedPrefix === '') return 'Enter a prefix';
		if (typedSize.trim() === '' && typedKeys.trim() === '') return 'Enter at least one limit';
		return live.canWrite.reason;
	});

	function limitText(limit: number | null, notation: Notation): string {
		return limit === null ? '' : notation.format(limit);
	}

	function limitError(text: string, notation: Notation): string | null {
		return text.trim() !== '' && notation.parse(text) === null ? notation.expected : null;
	}

	async function save() {
		errors = { size: limitError(typedSize, SIZE), keys: limitError(typedKeys, COUNT) };
		failure = null;
		if (errors.size || errors.keys) return;

		const limits = { bytes_max: SIZE.parse(typedSize), keys_max: COUNT.parse(typedKeys) };
		busy = true;
		try {
			await putQuota(quota, prefix, limits);
			onchange();
			open = false;
		} catch (error) {
			failure = error;
			// Somebody else may have added, changed or removed it.
			onchange();
		} finally {
			busy = false;
		}
	}
</script>

<Dialog
	bind:open
	title={quota ? `Edit the quota for ${scopeOf(quota.prefix)}` : 'Add quota'}
	description="Writes that would exceed a limit are rejected. Existing keys are kept, and deletes always work."
	{onclose}
>
	<form
		id={form}
		class="space-y-4"
		onsubmit={(event) => {
			event.preventDefault();
			if (reason === null && !busy) void save();
		}}
	>
		{#if quota === null}
			<div class="space-y-2">
				<Field label="Prefix">
					<Input
						bind:value={typedPrefix}
						mono
						disabled={isWholeStore}
						autocomplete="off"
						autocapitalize="off"
						spellcheck="false"
					/>
				</Field>
				<Checkbox bind:checked={isWholeStore} label="Limit the whole store" />
			</div>
		{/if}
		<div class="grid gap-3 sm:grid-cols-2">
			<Field label="Maximum size" hint="For example, 500 MB or 2 GiB" error={errors.size}>
				<Input bind:value={typedSize} mono placeholder="No limit" autocomplete="off" />
			</Field>
			<Field label="Maximum number of keys" error={errors.keys}>
				<Input
					bind:value={typedKeys}
					mono
					placeholder="No limit"
					inputmode="numeric"
					autocomplete="off"
				/>
			</Field>
		</div>
		{#if failure !== null}<NotSaved error={failure} kind="quota" />{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" {form} {busy} disabledReason={reason}>Save</Button>
	{/snippet}
</Dialog>

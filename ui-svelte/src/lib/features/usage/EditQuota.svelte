<!-- Creates or changes a quota. -->
<script lang="ts">
	import { putQuota, type Quota } from '$lib/api/settings';
	import { COUNT, SIZE, type Notation } from '$lib/format/exact';
	import { parsePrefix } from '$lib/keys/notation';
	import { live } from '$lib/live/cluster.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { scopeOf } from './quotas';

	type Props = {
		/** The quota to change; null: a new one. */
		quota: Quota | null;
		/** Called when the list may be out of date. */
		onchange: () => void;
		onclose: () => void;
	};

	let { quota, onchange, onclose }: Props = $props();

	let isWholeStore = $state(false);
	let typedPrefix = $state('');
	// The dialog is for one quota, for as long as it is open.
	// svelte-ignore state_referenced_locally
	let typedSize = $state(limitText(quota?.bytes_max ?? null, SIZE));
	// svelte-ignore state_referenced_locally
	let typedKeys = $state(limitText(quota?.keys_max ?? null, COUNT));
	let errors = $state.raw<{ size?: string | null; keys?: string | null }>({});

	const parsed = $derived(quota?.prefix ?? parsePrefix(isWholeStore ? '*' : typedPrefix));
	const prefixError = $derived(typeof parsed === 'string' && typedPrefix !== '' ? parsed : null);
	const prefix = $derived(typeof parsed === 'string' ? new Uint8Array() : parsed);
	const reason = $derived.by(() => {
		const needsPrefix = quota === null && !isWholeStore;
		if (needsPrefix && prefix.length === 0) return prefixError ?? 'Enter a prefix';
		if (typedSize.trim() === '' && typedKeys.trim() === '') return 'Enter at least one limit';
		return live.canWrite.reason;
	});

	function limitText(limit: number | null, notation: Notation): string {
		return limit === null ? '' : notation.format(limit);
	}

	function limitError(text: string, notation: Notation): string | null {
		return text.trim() !== '' && notation.parse(text) === null ? notation.expected : null;
	}

	function validate(): boolean {
		errors = { size: limitError(typedSize, SIZE), keys: limitError(typedKeys, COUNT) };
		return !errors.size && !errors.keys;
	}
</script>

<ActionDialog
	title={quota ? `Edit the quota for ${scopeOf(quota.prefix)}` : 'Add quota'}
	description="Writes that would exceed a limit are rejected. Existing keys are kept, and deletes always work."
	deed={{ subject: 'The quota', verb: 'saved' }}
	confirm="Save"
	disabledReason={reason}
	{validate}
	run={() =>
		putQuota(quota, prefix, { bytes_max: SIZE.parse(typedSize), keys_max: COUNT.parse(typedKeys) })}
	onattempt={onchange}
	{onclose}
>
	{#if quota === null}
		<div class="space-y-2">
			<Field label="Prefix" error={prefixError}>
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
</ActionDialog>

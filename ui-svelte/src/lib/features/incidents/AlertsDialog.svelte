<script lang="ts">
	// The thresholds of alerts, and their targets: a webhook, and this browser.
	import { messageOf } from '$lib/api/client';
	import { getAlerts, putAlerts, testAlerts } from '$lib/api/incidents';
	import type { AlertSettings } from '$lib/api/types';
	import { prefs } from '$lib/state/prefs.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let { open = $bindable() }: { open: boolean } = $props();

	const LIMITS = [
		{ name: 'lag_entries', label: 'Replication lag', hint: 'Log entries, for 60 s' },
		{ name: 'sync_p99_ms', label: 'Slow disk', hint: 'fsync p99 in ms, for 30 s' },
		{ name: 'redundancy_minutes', label: 'No redundancy', hint: 'Minutes' }
	] as const;
	const NO_LIMITS = { lag_entries: '', sync_p99_ms: '', redundancy_minutes: '' };

	let webhook = $state('');
	let limits = $state<Record<(typeof LIMITS)[number]['name'], string>>({ ...NO_LIMITS });
	let loaded = $state(false);
	let busy = $state(false);
	let error = $state<string | null>(null);
	let denied = $state(false);

	$effect(() => {
		if (!open) return;
		loaded = false;
		error = null;
		getAlerts().then(
			(found) => {
				webhook = found.webhook ?? '';
				for (const { name } of LIMITS) limits[name] = String(found[name]);
				loaded = true;
			},
			(reason: unknown) => (error = messageOf(reason))
		);
	});

	const invalid = $derived(LIMITS.find(({ name }) => !/^[1-9]\d{0,8}$/.test(limits[name])) ?? null);
	const reason = $derived.by(() => {
		if (!loaded) return 'The settings are not loaded yet';
		return invalid ? `${invalid.label} must be a positive integer` : null;
	});

	async function notifyHere(box: HTMLInputElement) {
		const on = box.checked;
		denied = on && (await window.Notification?.requestPermission()) !== 'granted';
		prefs.notifications = on && !denied;
		box.checked = prefs.notifications;
	}

	async function save(test: boolean) {
		busy = true;
		error = null;
		const settings: AlertSettings = {
			webhook: webhook.trim() || null,
			lag_entries: Number(limits.lag_entries),
			sync_p99_ms: Number(limits.sync_p99_ms),
			redundancy_minutes: Number(limits.redundancy_minutes)
		};
		try {
			await putAlerts(settings);
			if (test) await testAlerts();
			else open = false;
			toasts.add({ tone: 'ok', title: test ? 'Test message delivered' : 'Alert settings saved' });
		} catch (failure) {
			error = messageOf(failure);
		} finally {
			busy = false;
		}
	}
</script>

<Dialog
	bind:open
	title="Alerts"
	description="A crash, a lost quorum and low disk space always raise an alert. Set the other thresholds here."
>
	<form
		id="alerts"
		class="space-y-4"
		onsubmit={(event) => {
			event.preventDefault();
			if (reason === null) void save(false);
		}}
	>
		<div class="grid gap-3 sm:grid-cols-3">
			{#each LIMITS as { name, label, hint } (name)}
				<Field {label} {hint}><Input bind:value={limits[name]} mono inputmode="numeric" /></Field>
			{/each}
		</div>
		<Field
			label="Webhook"
			hint="Receives JSON with “text” and “incident” when an incident opens or is resolved."
			{error}
		>
			<Input
				bind:value={webhook}
				mono
				type="url"
				placeholder="http://127.0.0.1:9093/hook"
				autocomplete="off"
				spellcheck="false"
			/>
		</Field>
		<Checkbox
			label="Notify me in this browser"
			checked={prefs.notifications}
			onchange={(event) => void notifyHere(event.currentTarget)}
		/>
		{#if denied}
			<p class="text-xs text-warn" role="status">Notifications are blocked in this browser.</p>
		{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button
			{busy}
			disabledReason={reason ?? (webhook.trim() === '' ? 'Enter a webhook first' : null)}
			onclick={() => void save(true)}>Save and test</Button
		>
		<Button variant="primary" type="submit" form="alerts" {busy} disabledReason={reason}
			>Save</Button
		>
	{/snippet}
</Dialog>

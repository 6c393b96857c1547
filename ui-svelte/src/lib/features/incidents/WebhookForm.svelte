<script lang="ts">
	// The webhook that is notified of incidents.
	import { putAlerts, testAlerts } from '$lib/api/incidents';
	import type { Webhook, WebhookFormat } from '$lib/api/types';
	import { Action } from '$lib/state/action.svelte';
	import ActionOutcome from '$lib/ui/ActionOutcome.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Select from '$lib/ui/Select.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	/** `stored`: the webhook that the form starts with. */
	let { stored, onsaved }: { stored: Webhook | null; onsaved: () => void } = $props();

	const FORMATS: { value: WebhookFormat; label: string; example: string }[] = [
		{ value: 'json', label: 'JSON', example: 'https://example.com/hook' },
		{ value: 'slack', label: 'Slack', example: 'https://hooks.slack.com/services/…' },
		{ value: 'alertmanager', label: 'Alertmanager', example: 'http://HOST:9093/api/v2/alerts' }
	];
	const HEADER = /^\s*([^\s:]+):\s*(.*?)\s*$/;
	const id = $props.id();

	const action = new Action();
	// svelte-ignore state_referenced_locally
	const hook = $state(toFields(stored ?? { url: '', format: 'json', headers: {} }));

	const url = $derived(hook.url.trim());
	const lines = $derived(hook.headers.split('\n').filter((line) => line.trim() !== ''));
	const reason = $derived(
		lines.every((line) => HEADER.test(line)) ? null : 'Enter each header as “Name: value”'
	);

	function toFields(webhook: Webhook) {
		const lines = Object.entries(webhook.headers).map((header) => header.join(': '));
		return { ...webhook, headers: lines.join('\n') };
	}

	async function save(test: boolean) {
		const headers = Object.fromEntries(lines.map((line) => HEADER.exec(line)?.slice(1) ?? []));
		const webhook = url === '' ? null : { url, format: hook.format, headers };

		const saving = { subject: 'The webhook', verb: 'saved' };
		if (!(await action.run(saving, () => putAlerts({ webhook })))) return;

		const testing = { subject: 'Saved, but the test message', verb: 'delivered' };
		if (test && !(await action.run(testing, testAlerts))) return;

		toasts.add({ tone: 'ok', title: test ? 'Test message delivered' : 'Alert settings saved' });
		onsaved();
	}
</script>

<form
	class="space-y-4"
	onsubmit={(event) => {
		event.preventDefault();
		if (reason === null) void save(false);
	}}
>
	<p class="text-sm text-ink-2">
		Axon calls a webhook when an incident begins and when it is resolved. Leave the URL empty to
		turn the webhook off.
	</p>
	<fieldset disabled={action.busy} class="grid min-w-0 gap-3 sm:grid-cols-3">
		<div class="sm:col-span-2">
			<Field label="Webhook URL">
				<Input
					bind:value={hook.url}
					mono
					type="url"
					placeholder={FORMATS.find(({ value }) => value === hook.format)?.example}
					autocomplete="off"
				/>
			</Field>
		</div>
		<Field label="Format"><Select options={FORMATS} bind:value={hook.format} /></Field>
		<div class="sm:col-span-3">
			<label for={id} class="mb-1 block text-sm font-medium">Headers, one per line</label>
			<textarea
				{id}
				class="control w-full num"
				rows="2"
				spellcheck="false"
				placeholder="Authorization: Bearer …"
				bind:value={hook.headers}></textarea>
		</div>
	</fieldset>

	<ActionOutcome {action} />
	<div class="flex justify-end gap-2">
		<Button
			busy={action.busy}
			disabledReason={reason ?? (url === '' ? 'Enter a URL first' : null)}
			onclick={() => void save(true)}>Save and test</Button
		>
		<Button variant="primary" type="submit" busy={action.busy} disabledReason={reason}>Save</Button>
	</div>
</form>

<script lang="ts">
	// The webhook that is notified of incidents.
	import { getAlerts, putAlerts, testAlerts } from '$lib/api/incidents';
	import type { WebhookFormat } from '$lib/api/types';
	import Button from '$lib/ui/Button.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Select from '$lib/ui/Select.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let { onsaved }: { onsaved: () => void } = $props();

	const FORMATS: { value: WebhookFormat; label: string; example: string }[] = [
		{ value: 'json', label: 'JSON', example: 'https://example.com/hook' },
		{ value: 'slack', label: 'Slack', example: 'https://hooks.slack.com/services/…' },
		{ value: 'alertmanager', label: 'Alertmanager', example: 'http://HOST:9093/api/v2/alerts' }
	];
	const HEADER = /^\s*([^\s:]+):\s*(.*?)\s*$/;
	const id = $props.id();

	let hook = $state({ url: '', format: 'json' as WebhookFormat, headers: '' });
	let loaded = $state(false);
	let busy = $state(false);
	let failure = $state.raw<{ error: unknown; what: string } | null>(null);

	getAlerts().then(
		({ webhook }) => {
			if (webhook !== null) {
				const lines = Object.entries(webhook.headers).map((header) => header.join(': '));
				hook = { ...webhook, headers: lines.join('\n') };
			}
			loaded = true;
		},
		(error: unknown) => (failure = { error, what: 'The settings could not be loaded' })
	);

	const url = $derived(hook.url.trim());
	const lines = $derived(hook.headers.split('\n').filter((line) => line.trim() !== ''));
	const reason = $derived.by(() => {
		if (!loaded) return 'The settings are still loading';
		return lines.every((line) => HEADER.test(line)) ? null : 'Enter each header as “Name: value”';
	});

	async function save(test: boolean) {
		[busy, failure] = [true, null];
		const headers = Object.fromEntries(lines.map((line) => HEADER.exec(line)?.slice(1) ?? []));
		const webhook = { url, format: hook.format, headers };
		let what = 'The settings were not saved';
		try {
			await putAlerts({ webhook: url === '' ? null : webhook });
			what = 'Saved, but the test message was not delivered';
			if (test) await testAlerts();
			toasts.add({ tone: 'ok', title: test ? 'Test message delivered' : 'Alert settings saved' });
			onsaved();
		} catch (error) {
			failure = { error, what };
		} finally {
			busy = false;
		}
	}
</script>

<form
	class="space-y-4"
	inert={!loaded && failure === null}
	onsubmit={(event) => {
		event.preventDefault();
		if (reason === null) void save(false);
	}}
>
	<p class="text-sm text-ink-2">
		Axon calls a webhook when an incident begins and when it is resolved. Leave the URL empty to
		turn the webhook off.
	</p>
	<div class="grid gap-3 sm:grid-cols-3">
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
	</div>

	{#if failure}<ErrorBanner {...failure} />{/if}
	<div class="flex justify-end gap-2">
		<Button
			{busy}
			disabledReason={reason ?? (url === '' ? 'Enter a URL first' : null)}
			onclick={() => void save(true)}>Save and test</Button
		>
		<Button variant="primary" type="submit" {busy} disabledReason={reason}>Save</Button>
	</div>
</form>

<script lang="ts">
	import { getAlerts } from '$lib/api/incidents';
	import { prefs } from '$lib/state/prefs.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import { session } from '$lib/state/session.svelte';
	import Checkbox from '$lib/ui/Checkbox.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import WebhookForm from './WebhookForm.svelte';

	let { onclose }: { onclose: () => void } = $props();

	const mayConfigure = $derived(session.may('operator'));
	const alerts = new Resource(async () => (mayConfigure ? getAlerts() : null)).follow();

	let open = $state(true);
	let blocked = $state(false);

	async function setNotifications(box: HTMLInputElement) {
		const wanted = box.checked;
		blocked = wanted && (await window.Notification?.requestPermission()) !== 'granted';
		prefs.notifications = wanted && !blocked;
		box.checked = prefs.notifications;
	}
</script>

<Dialog bind:open title="Alerts" description="Choose how to be notified of incidents." {onclose}>
	<Checkbox
		label="Notify me in this browser"
		checked={prefs.notifications}
		onchange={(event) => void setNotifications(event.currentTarget)}
	/>
	{#if blocked}
		<p class="mt-1 text-xs text-warn" role="alert">
			Your browser is blocking notifications from this site.
		</p>
	{/if}
	<div class="mt-4 border-t border-line pt-4">
		{#if mayConfigure}
			<Loaded resource={alerts} what="The webhook">
				{#snippet children(settings)}
					<WebhookForm stored={settings?.webhook ?? null} onsaved={() => (open = false)} />
				{/snippet}
			</Loaded>
		{:else}
			<p class="text-sm text-ink-2">You need the operator permission to configure a webhook.</p>
		{/if}
	</div>
</Dialog>

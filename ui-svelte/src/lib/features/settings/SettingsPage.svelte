<script lang="ts">
	import { getSettings } from '$lib/api/settings';
	import { Resource } from '$lib/state/resource.svelte';
	import { session } from '$lib/state/session.svelte';
	import Loaded from '$lib/ui/Loaded.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import SettingsForm from './SettingsForm.svelte';

	const POLL_EVERY_MS = 5_000;

	const settings = new Resource(getSettings, { everyMs: POLL_EVERY_MS }).follow();
</script>

<PageHeader title="Settings">
	{#snippet sub()}
		These settings apply to every node in the cluster.
		{session.may('operator')
			? 'Changes take effect immediately.'
			: 'Only operators can change them.'}
	{/snippet}
</PageHeader>
<Loaded resource={settings} what="The settings">
	{#snippet children(saved)}<SettingsForm {saved} reload={settings.reload} />{/snippet}
</Loaded>

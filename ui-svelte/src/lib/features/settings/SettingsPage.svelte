<script lang="ts">
	import { getSettings } from '$lib/api/settings';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import SettingsForm from './SettingsForm.svelte';

	let loading = $state.raw(getSettings());
</script>

<PageHeader title="Settings">
	{#snippet sub()}
		These settings apply to every node in the cluster.
		{session.may('operator')
			? 'Changes take effect immediately.'
			: 'Only operators can change them.'}
	{/snippet}
</PageHeader>
{#await loading}
	<p class="text-sm text-ink-3" aria-busy="true">Loading…</p>
{:then settings}
	<SettingsForm {settings} />
{:catch error}
	<ErrorBanner {error} what="The settings could not be loaded">
		{#snippet actions()}
			<Button size="sm" onclick={() => (loading = getSettings())}>Retry</Button>
		{/snippet}
	</ErrorBanner>
{/await}

<script lang="ts">
	import DownloadIcon from '@lucide/svelte/icons/download';
	import { page } from '$app/state';
	import { getBackup } from '$lib/api/usage';
	import { toField } from '$lib/format/time';
	import { keyId } from '$lib/keys/range';
	import { parseViewState } from '$lib/keys/url';
	import { clock } from '$lib/live/clock.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { Download } from '$lib/ui/download';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import LoadCards from './LoadCards.svelte';
	import QuotasCard from './QuotasCard.svelte';
	import SpaceCard from './SpaceCard.svelte';

	const asked = $derived(parseViewState(page.url.search).prefix);

	const download = new Download();
	const backupName = () => `${toField(clock.now).replaceAll(':', '')}.axon`;
</script>

<PageHeader title="Usage">
	{#snippet sub()}{session.may('monitor')
			? 'Quotas, request load and storage'
			: 'Quotas and storage'}{/snippet}
	{#snippet actions()}
		{#if session.may('operator') && session.may('read', ALL_KEYS)}
			<Button
				icon={DownloadIcon}
				busy={download.busy}
				onclick={() => download.start('The backup', backupName(), getBackup)}
				>Download backup</Button
			>
		{/if}
	{/snippet}
</PageHeader>
<QuotasCard />
{#if session.may('monitor')}<LoadCards />{/if}
{#each session.readableIn(asked) as prefix (keyId(prefix))}
	<SpaceCard {prefix} top={asked.length === 0} />
{/each}

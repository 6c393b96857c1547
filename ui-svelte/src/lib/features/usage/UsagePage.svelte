<script lang="ts">
	import Download from '@lucide/svelte/icons/download';
	import { page } from '$app/state';
	import { problemText } from '$lib/api/problem';
	import { getBackup } from '$lib/api/usage';
	import { toField } from '$lib/format/time';
	import { keyId } from '$lib/keys/range';
	import { parseViewState } from '$lib/keys/url';
	import { clock } from '$lib/live/clock.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import { save } from '$lib/ui/save';
	import { toasts } from '$lib/ui/toasts.svelte';
	import LoadCards from './LoadCards.svelte';
	import QuotasCard from './QuotasCard.svelte';
	import SpaceCard from './SpaceCard.svelte';

	const asked = $derived(parseViewState(page.url.search).prefix);

	let busy = $state(false);

	async function backup() {
		busy = true;
		try {
			save(await getBackup(), `${toField(clock.now).replaceAll(':', '')}.axon`);
		} catch (error) {
			toasts.add({ tone: 'crit', ...problemText(error, 'The backup failed') });
		} finally {
			busy = false;
		}
	}
</script>

<PageHeader title="Usage">
	{#snippet sub()}{session.may('monitor')
			? 'Quotas, request load and storage'
			: 'Quotas and storage'}{/snippet}
	{#snippet actions()}
		{#if session.may('operator') && session.may('read', ALL_KEYS)}
			<Button icon={Download} {busy} onclick={backup}>Download backup</Button>
		{/if}
	{/snippet}
</PageHeader>
<QuotasCard />
{#if session.may('monitor')}<LoadCards />{/if}
{#each session.readableIn(asked) as prefix (keyId(prefix))}
	<SpaceCard {prefix} top={asked.length === 0} />
{/each}

<script lang="ts">
	import Compass from '@lucide/svelte/icons/compass';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import { resolve } from '$app/paths';
	import { page } from '$app/state';
	import Button from '$lib/ui/Button.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';

	const unknown = $derived(page.status === 404);
</script>

<PageHeader title={unknown ? 'Page not found' : 'This page could not be shown'} />
<div class="card">
	{#if unknown}
		<Empty icon={Compass} title="There is no page at this address">
			<p class="w-full num text-sm break-all text-ink-2">{page.url.pathname}</p>
			<Button variant="primary" href={resolve('/')}>Go to Overview</Button>
		</Empty>
	{:else}
		<Empty icon={TriangleAlert} title={page.error?.message ?? 'Something went wrong'}>
			<Button variant="primary" onclick={() => location.reload()}>Reload</Button>
			<Button href={resolve('/')}>Go to Overview</Button>
		</Empty>
	{/if}
</div>

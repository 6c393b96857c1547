<script lang="ts">
	// The API of the nodes, from the document that they serve.
	import viewerUrl from 'rapidoc?url';
	import { request } from '$lib/api/client';
	import { HOST, ROOT } from '$lib/api/credentials';
	import { endpoints } from '$lib/live/endpoints';
	import Button from '$lib/ui/Button.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import { save } from '$lib/ui/save';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import Viewer from './Viewer.svelte';

	const [endpoint] = $derived(endpoints());

	let document = $state.raw<object | null>(null);
	let error = $state.raw<unknown>(null);

	async function load() {
		try {
			// The viewer is a finished bundle: as an asset, it is copied instead of being built again.
			const viewer = import(/* @vite-ignore */ viewerUrl);
			[document] = await Promise.all([request<object>('GET', '/openapi.json'), viewer]);
		} catch (reason) {
			error = reason;
		}
	}
	void load();
</script>

<PageHeader title="API reference">
	{#snippet sub()}
		{#if endpoint === location.origin + ROOT && HOST === 'launcher'}
			Every node serves this API. The launcher forwards the routes below
			<span class="num wrap-anywhere">{endpoint}/v1</span>
		{:else}
			Every node serves this API, for example at <span class="num wrap-anywhere">{endpoint}</span>
		{/if}
	{/snippet}
	{#snippet actions()}
		<Button
			disabledReason={document ? null : 'The document has not loaded yet'}
			onclick={() => save(new Blob([JSON.stringify(document)]), 'openapi.json')}
			>Download OpenAPI document</Button
		>
	{/snippet}
</PageHeader>
{#if error !== null}
	<ErrorBanner {error} what="The reference could not be loaded">
		{#snippet actions()}
			<!-- A browser remembers a failed import until the page is loaded again. -->
			<Button size="sm" onclick={() => location.reload()}>Reload</Button>
		{/snippet}
	</ErrorBanner>
{:else if document === null}
	<div aria-busy="true"><Skeleton class="h-96 w-full rounded-card" /></div>
{:else}
	<Viewer {document} />
{/if}

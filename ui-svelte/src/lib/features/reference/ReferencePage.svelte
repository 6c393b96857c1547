<script lang="ts">
	// The API of the nodes, from the document that they serve.
	import { messageOf, request } from '$lib/api/client';
	import { endpoints } from '$lib/live/endpoints';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import Input from '$lib/ui/Input.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import { save } from '$lib/ui/save';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import Search from '@lucide/svelte/icons/search';
	import Prose from './Prose.svelte';
	import { curl, sections, typeText, type Endpoint, type OpenApi } from './openapi';

	let document = $state.raw<OpenApi | null>(null);
	let error = $state<string | null>(null);
	let search = $state('');

	async function load() {
		error = null;
		try {
			document = await request<OpenApi>('GET', '/openapi.json');
		} catch (reason) {
			error = messageOf(reason);
		}
	}
	void load();

	const address = $derived(endpoints()[0]);
	const matches = ({ method, path, summary }: Endpoint) =>
		`${method} ${path} ${summary}`.toLowerCase().includes(search.trim().toLowerCase());
	const shown = $derived(
		(document === null ? [] : sections(document))
			.map((section) => ({ ...section, endpoints: section.endpoints.filter(matches) }))
			.filter((section) => section.endpoints.length > 0)
	);

	const TONE: Record<string, string> = {
		GET: 'text-accent',
		PUT: 'text-ok',
		POST: 'text-ok',
		DELETE: 'text-crit'
	};
</script>

<div class="space-y-5">
	<PageHeader title="API reference">
		{#snippet sub()}
			Every node serves this API, for example at <span class="num">{address}</span>
		{/snippet}
		{#snippet actions()}
			<Button
				disabledReason={document ? null : 'Not loaded'}
				onclick={() => save(new Blob([JSON.stringify(document)]), 'openapi.json')}
				>OpenAPI document</Button
			>
		{/snippet}
	</PageHeader>
	{#if error !== null}
		<Banner tone="crit" role="alert" inline title="The reference could not be loaded">
			{error}
			{#snippet actions()}<Button size="sm" onclick={() => void load()}>Try again</Button>{/snippet}
		</Banner>
	{:else if document === null}
		<div class="space-y-3">
			{#each [1, 2, 3] as n (n)}<Skeleton class="h-24 w-full rounded-card" />{/each}
		</div>
	{:else}
		<Input
			type="search"
			icon={Search}
			bind:value={search}
			placeholder="Search endpoints"
			aria-label="Search endpoints"
			class="max-w-md"
		/>
		{#each shown as section (section.name)}
			<section aria-labelledby="section-{section.name}">
				<h2 id="section-{section.name}" class="text-lg font-semibold capitalize">{section.name}</h2>
				<p class="mb-2 text-sm text-ink-2">{section.description}</p>
				<div class="divide-y divide-line card">
					{#each section.endpoints as endpoint (endpoint.id)}
						<details id={endpoint.id} class="group">
							<summary
								class="flex min-h-11 cursor-pointer flex-wrap items-baseline gap-x-3 px-4 py-2.5 hover:bg-hover/60"
							>
								<span class="w-14 num text-xs font-semibold {TONE[endpoint.method] ?? ''}"
									>{endpoint.method}</span
								>
								<span class="num text-sm font-medium break-all">{endpoint.path}</span>
								<span class="min-w-0 flex-1 basis-64 text-sm text-ink-2"
									><Prose text={endpoint.summary} /></span
								>
							</summary>
							<div class="space-y-3 px-4 pb-4 text-sm">
								{#each endpoint.description.split('\n\n').filter(Boolean) as text (text)}
									<p class="max-w-3xl text-ink-2"><Prose {text} /></p>
								{/each}
								<div class="flex items-center gap-2 rounded-ctl bg-inset px-3 py-1.5">
									<code class="min-w-0 flex-1 num text-xs break-all">{curl(endpoint, address)}</code
									>
									<Copy text={curl(endpoint, address)} label="Copy command" />
								</div>
								{#if endpoint.parameters.length > 0}
									<table class="w-full text-left">
										<caption class="pb-1 text-left text-xs text-ink-3">Parameters</caption>
										<tbody>
											{#each endpoint.parameters as parameter (`${parameter.in} ${parameter.name}`)}
												<tr class="border-t border-line align-top">
													<th scope="row" class="w-40 py-1.5 pr-3 num text-xs font-medium"
														>{parameter.name}{#if parameter.required}<span
																class="font-normal text-ink-3"
															>
																required</span
															>{/if}</th
													>
													<td class="w-44 py-1.5 pr-3 text-xs text-ink-3"
														>{parameter.in}, {typeText(parameter)}</td
													>
													<td class="py-1.5 text-ink-2"
														><Prose text={parameter.description ?? ''} /></td
													>
												</tr>
											{/each}
										</tbody>
									</table>
								{/if}
								{#if endpoint.body}
									<p>
										<span class="text-xs text-ink-3">Body</span>
										<Prose text={endpoint.body.description} />
										<span class="num text-xs text-ink-3">{endpoint.body.types.join(', ')}</span>
									</p>
								{/if}
								<table class="w-full text-left">
									<caption class="pb-1 text-left text-xs text-ink-3">Responses</caption>
									<tbody>
										{#each endpoint.responses as response (response.status)}
											<tr class="border-t border-line align-top">
												<th
													scope="row"
													class="w-14 py-1 num text-xs font-medium {response.status < '400'
														? 'text-ok'
														: 'text-ink-2'}">{response.status}</th
												>
												<td class="py-1 text-ink-2"><Prose text={response.description} /></td>
											</tr>
										{/each}
									</tbody>
								</table>
							</div>
						</details>
					{/each}
				</div>
			</section>
		{:else}
			<p class="text-sm text-ink-2">No endpoint matches “{search}”.</p>
		{/each}
	{/if}
</div>

<script lang="ts">
	// Onboarding for an empty cluster: how to connect an application, and sample data.
	import BookOpen from '@lucide/svelte/icons/book-open';
	import Database from '@lucide/svelte/icons/database';
	import { goto } from '$app/navigation';
	import { resolve } from '$app/paths';
	import { txn } from '$lib/api/kv';
	import { toBytes } from '$lib/format/key';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { dataHref } from '$lib/keys/url';
	import { endpoints } from '$lib/live/endpoints';
	import { Action } from '$lib/state/action.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Command from '$lib/ui/Command.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { LANGUAGES, SAMPLE, snippet, type Language } from './snippets';

	const action = new Action();

	let language = $state<Language>('curl');

	const text = $derived(snippet(language, endpoints()));

	async function addSample() {
		const success = SAMPLE.map(([key, value]) => ({ put: { key, value: JSON.stringify(value) } }));
		const deed = { subject: 'The sample data', verb: 'written' };
		if (await action.run(deed, () => txn({ compare: [], success }))) {
			await goto(dataHref({ prefix: toBytes('sample/') }));
		}
	}
</script>

<section class="card p-4" aria-labelledby="first-steps">
	<div class="flex flex-wrap items-center gap-3">
		<div class="min-w-0 flex-1 basis-64">
			<h2 id="first-steps" class="font-medium">Connect your application</h2>
			<p class="text-sm text-ink-2">
				The store is empty. Choose a client and write your first key. You can send requests to any
				node.
			</p>
		</div>
		<div class="max-w-full overflow-x-auto">
			<Segmented label="Client" options={LANGUAGES} bind:value={language} />
		</div>
	</div>
	<div class="mt-3" data-testid="snippet"><Command {text} label="Copy code" /></div>
	<div class="mt-3 flex flex-wrap gap-2">
		<Button
			icon={Database}
			busy={action.busy}
			disabledReason={readOnlyReason({ prefix: toBytes('sample/') })}
			onclick={() => void addSample()}>Add sample data</Button
		>
		<Button icon={BookOpen} href={resolve('/reference')}>API reference</Button>
	</div>
</section>

<script lang="ts">
	// Onboarding for an empty cluster: how to connect an application, and sample data.
	import BookOpen from '@lucide/svelte/icons/book-open';
	import Database from '@lucide/svelte/icons/database';
	import { goto } from '$app/navigation';
	import { txn } from '$lib/api/kv';
	import { problemText } from '$lib/api/problem';
	import { toBytes } from '$lib/format/key';
	import { dataHref } from '$lib/keys/url';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Copy from '$lib/ui/Copy.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { LANGUAGES, SAMPLE, snippet, type Language } from './snippets';

	let language = $state<Language>('curl');
	let busy = $state(false);

	const addresses = $derived(
		live.nodes.filter((node) => node.role !== null).map((node) => node.address)
	);
	const text = $derived(snippet(language, addresses));

	async function addSample() {
		busy = true;
		try {
			const success = SAMPLE.map(([key, value]) => ({
				put: { key, value: JSON.stringify(value) }
			}));
			await txn({ compare: [], success });
			await goto(dataHref({ prefix: toBytes('sample/') }));
		} catch (error) {
			toasts.add({ tone: 'crit', ...problemText(error, 'The sample data was not written') });
		} finally {
			busy = false;
		}
	}
</script>

<section class="card p-4" aria-labelledby="first-steps">
	<div class="flex flex-wrap items-center gap-3">
		<div class="min-w-0 flex-1 basis-64">
			<h2 id="first-steps" class="font-medium">Connect your application</h2>
			<p class="text-sm text-ink-2">
				The store is empty. Every node accepts reads and writes over HTTP and etcd's API.
			</p>
		</div>
		<Segmented label="Client" options={LANGUAGES} bind:value={language} />
	</div>
	<div class="mt-3 flex items-start gap-2 rounded-ctl bg-inset py-2 pr-2 pl-3">
		<!-- svelte-ignore a11y_no_noninteractive_tabindex (a scrollable region must be focusable) -->
		<pre
			class="min-w-0 flex-1 overflow-x-auto num text-xs leading-5"
			tabindex="0"
			role="region"
			aria-label="Example"
			data-testid="snippet">{text}</pre>
		<Copy {text} label="Copy code" />
	</div>
	<div class="mt-3 flex flex-wrap gap-2">
		<Button
			icon={Database}
			{busy}
			disabledReason={live.canWrite.reason}
			onclick={() => void addSample()}>Add sample data</Button
		>
		<Button icon={BookOpen} href="/reference">API reference</Button>
	</div>
</section>

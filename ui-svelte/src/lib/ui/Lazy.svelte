<!-- A component that is loaded on demand. Shows a toast if it cannot be loaded. -->
<script lang="ts">
	import { toasts } from './toasts.svelte';
	import type { Component } from 'svelte';

	type Props = { load: () => Promise<{ default: Component }>; onfail?: (() => void) | undefined };

	let { load, onfail }: Props = $props();

	const coming = fetch();

	async function fetch() {
		try {
			return (await load()).default;
		} catch {
			toasts.add({
				tone: 'crit',
				title: 'Part of this page could not be loaded',
				text: 'Nothing was changed. Try again when the server is responding.'
			});
			onfail?.();
			return null;
		}
	}
</script>

{#await coming then Loaded}
	{#if Loaded}<Loaded />{/if}
{/await}

<script lang="ts">
	// The keys that have changed in a period.
	import { onMount } from 'svelte';
	import { problemText } from '$lib/api/problem';
	import { getRevision } from '$lib/api/revisions';
	import ChangesDialog from '$lib/features/data/history/ChangesDialog.svelte';
	import type { Period } from '$lib/live/series.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';

	let { period, onclose }: { period: Period; onclose: () => void } = $props();

	const ALL = new Uint8Array();

	let revisions = $state.raw<{ since: number; until: number } | null>(null);

	onMount(async () => {
		try {
			const at = async (time: number) => (await getRevision({ time })).revision;
			revisions = { since: await at(period.from), until: await at(period.to) };
		} catch (error) {
			toasts.add({ tone: 'crit', ...problemText(error, 'The changes could not be read') });
			onclose();
		}
	});
</script>

{#if revisions}
	<ChangesDialog {onclose} prefix={ALL} {...revisions} onchanged={() => {}} />
{/if}

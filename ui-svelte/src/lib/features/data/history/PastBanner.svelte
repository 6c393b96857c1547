<script lang="ts">
	// Marks a view of an earlier revision.
	import Clock from '@lucide/svelte/icons/history';
	import { timeOf } from '$lib/api/revisions';
	import { count } from '$lib/format/count';
	import { moment } from '$lib/format/time';
	import type { Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import { clock } from '$lib/live/clock.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';

	type Props = { prefix: Bytes; revision: number; onchanges: () => void; onnow: () => void };

	let { prefix, revision, onchanges, onnow }: Props = $props();

	let at = $state<number | null>(null);

	$effect(() => {
		const shown = revision;
		at = null;
		void timeOf(shown).then((time) => {
			if (shown === revision) at = time;
		});
	});

	const what = $derived(prefix.length === 0 ? 'All keys' : keyLabel(prefix));
</script>

<Banner
	tone="info"
	icon={Clock}
	role="status"
	inline
	title={`${what} as of ${at === null ? '' : `${moment(at, clock.now)}, `}revision ${count(revision)}`}
>
	{#snippet actions()}
		<Button size="sm" onclick={onchanges}>Changes since then</Button>
		<Button size="sm" variant="primary" onclick={onnow}>Back to latest</Button>
	{/snippet}
</Banner>

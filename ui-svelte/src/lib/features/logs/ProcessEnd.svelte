<script lang="ts">
	// Says why a node writes no log at present, and how its last process exited.
	import type { Node } from '$lib/api/types';
	import ExitDetails from '$lib/features/events/ExitDetails.svelte';
	import { age } from '$lib/format/duration';
	import { clock } from '$lib/live/clock.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';

	let { node }: { node: Node } = $props();

	let showing = $state(false);

	const notice = $derived.by((): { tone: 'crit' | 'info'; title: string; text: string } | null => {
		const since = `${age(clock.now - node.since)} ago`;
		if (node.state === 'crashed') {
			const again =
				node.next_start === null
					? 'The node will not be restarted automatically.'
					: `Restarting in ${age(node.next_start - clock.now)}.`;
			const how = node.exit ? `The process ${node.exit.text}. ` : '';
			return { tone: 'crit', title: `${node.id} crashed ${since}`, text: how + again };
		}
		if (node.state === 'stopped' || node.state === 'removed') {
			const title = `${node.id} ${node.state === 'stopped' ? 'stopped' : 'was removed'} ${since}`;
			return { tone: 'info', title, text: 'Showing the end of the log.' };
		}
		return null;
	});
</script>

{#if notice}
	<Banner tone={notice.tone} title={notice.title} inline>
		{notice.text}
		{#snippet actions()}
			{#if node.exit}
				<Button size="sm" onclick={() => (showing = true)}>Show exit details</Button>
			{/if}
		{/snippet}
	</Banner>
{:else if node.exit}
	<p class="flex flex-wrap items-center gap-2 text-sm text-ink-2">
		<span>The previous process {node.exit.text} {age(clock.now - node.exit.at)} ago.</span>
		<Button size="sm" onclick={() => (showing = true)}>Show exit details</Button>
	</p>
{/if}
{#if node.exit}
	<Dialog bind:open={showing} title="Last exit of {node.id}">
		<ExitDetails exit={node.exit} />
	</Dialog>
{/if}

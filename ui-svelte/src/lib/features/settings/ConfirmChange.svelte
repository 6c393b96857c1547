<!-- Asks before a change of the settings that deletes history, or takes votes away. -->
<script lang="ts">
	import type { Settings } from '$lib/api/settings';
	import { plural } from '$lib/format/count';
	import type { Deed } from '$lib/state/action.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import { failuresTolerated, historyCuts } from './form';

	type Props = {
		change: Partial<Settings>;
		current: Settings;
		deed: Deed;
		run: () => Promise<void>;
		onclose: () => void;
	};

	let { change, current, ...dialog }: Props = $props();

	const cuts = $derived(historyCuts(change, current));
	const voters = $derived(change.voters ?? current.voters);
	const losesVoters = $derived(voters < current.voters);
</script>

<ActionDialog
	title={losesVoters ? 'Reduce the number of voters?' : 'Shorten the history?'}
	size="sm"
	confirm={losesVoters ? 'Reduce voters' : 'Shorten history'}
	danger
	{...dialog}
>
	{#if losesVoters}
		<p class="font-medium">Voters: from {current.voters} to {voters}</p>
		<p class="text-ink-2">
			The other voters become standbys. The quorum will be {Math.floor(voters / 2) + 1}, so the
			cluster tolerates {plural(failuresTolerated(voters), 'failure')} instead of {failuresTolerated(
				current.voters
			)}.
		</p>
	{/if}
	{#if cuts.length > 0}
		<div>
			{#each cuts as cut (cut)}<p class="font-medium">{cut}</p>{/each}
		</div>
		<p class="text-ink-2">
			Whatever exceeds the new limit will be deleted. This cannot be undone. Current values are not
			affected.
		</p>
	{/if}
</ActionDialog>

<!-- Adds a node, after asking for its name and membership. -->
<script lang="ts">
	import { addNode } from '$lib/api/nodes';
	import { live } from '$lib/live/cluster.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { showProgress } from './actions.svelte';
	import { nameError, nextName } from './availability';

	let { onclose }: { onclose: () => void } = $props();

	const form = $props.id();
	const taken = $derived(live.nodes.map((node) => node.id));

	let name = $state(nextName(live.nodes.map((node) => node.id)));
	let membership = $state<'voter' | 'learner'>('voter');
	/** The name that was sent. It is taken from then on, which is no error. */
	let sent = $state<string | null>(null);

	const invalid = $derived(name === sent ? null : nameError(name, taken));

	async function add() {
		sent = name;
		showProgress(await addNode({ id: name, learner: membership === 'learner' }), 'add');
	}
</script>

{#snippet choice(value: 'voter' | 'learner', label: string, text: string)}
	<label
		class="flex touch-y cursor-pointer items-start gap-2.5 rounded-ctl border px-3 py-2.5 {membership ===
		value
			? 'border-accent bg-accent-soft'
			: 'border-line hover:bg-hover'}"
	>
		<input
			type="radio"
			name="{form}-membership"
			{value}
			bind:group={membership}
			class="mt-0.5 tick"
		/>
		<span>
			<span class="block font-medium">{label}</span>
			<span class="block text-xs text-ink-2">{text}</span>
		</span>
	</label>
{/snippet}

<ActionDialog
	title="Add node"
	description="Starts another node on this machine. The launcher chooses its ports and data directory."
	deed={{ subject: name, verb: 'added' }}
	confirm="Add node"
	disabledReason={invalid}
	run={add}
	{onclose}
>
	{#if live.nodes.length > 0 && live.cluster?.health === 'no_quorum'}
		<Banner tone="warn" inline title="The cluster has no quorum">
			The new node can’t join until the quorum is restored, and doesn’t help to restore it.
		</Banner>
	{/if}
	<Field
		label="Name"
		hint={invalid ? undefined : '1 to 32 lowercase letters, digits and hyphens'}
		error={invalid}
	>
		<Input bind:value={name} mono maxlength={32} autocomplete="off" spellcheck="false" autofocus />
	</Field>
	<fieldset class="space-y-2">
		<legend class="mb-1 text-sm font-medium">Join as</legend>
		{@render choice(
			'voter',
			'Voter',
			'Joins as a learner and becomes a voter once it has caught up.'
		)}
		{@render choice(
			'learner',
			'Learner only',
			'Replicates the data and serves reads, but does not vote.'
		)}
	</fieldset>
</ActionDialog>

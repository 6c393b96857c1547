<!-- Adds a node: asks for its name and membership, then shows the steps. -->
<script lang="ts">
	import { addNode } from '$lib/api/nodes';
	import { messageOf } from '$lib/api/client';
	import type { Operation } from '$lib/api/types';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import { nameError, nextName } from './availability';
	import RunningOperation from './RunningOperation.svelte';

	let { onclose }: { onclose: () => void } = $props();

	const form = $props.id();
	const taken = $derived(live.nodes.map((node) => node.id));

	let open = $state(true);
	let name = $state(nextName(live.nodes.map((node) => node.id)));
	let membership = $state<'voter' | 'learner'>('voter');
	let busy = $state(false);
	/** The launcher's rejection of a name. */
	let rejected = $state.raw<{ name: string; reason: string } | null>(null);
	let started = $state.raw<Operation | null>(null);

	// Once the node is added its name is taken, which is no error.
	const invalid = $derived(started ? null : nameError(name, taken));
	const error = $derived(invalid ?? (rejected?.name === name ? rejected.reason : null));

	async function add() {
		if (invalid !== null || busy) return;
		busy = true;
		rejected = null;
		try {
			started = await addNode({ id: name, learner: membership === 'learner' });
		} catch (error) {
			rejected = { name, reason: messageOf(error) };
		} finally {
			busy = false;
		}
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

{#snippet footer()}
	<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
	<Button variant="primary" type="submit" {form} {busy} disabledReason={invalid}>Add node</Button>
{/snippet}

<Dialog
	bind:open
	title={started ? `Add ${started.node ?? name}` : 'Add node'}
	description={started
		? undefined
		: 'Starts another node on this machine. The launcher chooses its ports and data directory.'}
	footer={started ? undefined : footer}
	{onclose}
>
	{#if started}
		<RunningOperation {started} onclose={() => (open = false)} />
	{:else}
		<form
			id={form}
			class="space-y-4"
			onsubmit={(event) => {
				event.preventDefault();
				void add();
			}}
		>
			<Field
				label="Name"
				hint={error ? undefined : '1 to 32 lowercase letters, digits and hyphens'}
				{error}
			>
				<Input
					bind:value={name}
					mono
					maxlength={32}
					autocomplete="off"
					spellcheck="false"
					autofocus
				/>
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
		</form>
	{/if}
</Dialog>

<!-- Shows the effect of an action on a node and on the quorum, and carries it out when it is confirmed. -->
<script lang="ts">
	import { act, changeMember, dryRun, type NodeAction } from '$lib/api/nodes';
	import type { DryRun, Node } from '$lib/api/types';
	import { live } from '$lib/live/cluster.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { announce, rejectionReason } from './actions.svelte';
	import LiveDryRun from './LiveDryRun.svelte';
	import { deedOf } from './availability';

	let { action, node, onclose }: { action: NodeAction; node: Node; onclose: () => void } = $props();

	const name = $derived(node.id);

	const TEXTS: Record<NodeAction, { title: string; text: string; confirm: string }> = $derived({
		start: {
			title: `Start ${name}?`,
			text: 'Starts the process and keeps it running.',
			confirm: `Start ${name}`
		},
		stop: {
			title: `Stop ${name}?`,
			text: 'The node keeps its data and stays stopped until you start it again.',
			confirm: `Stop ${name}`
		},
		restart: {
			title: `Restart ${name}?`,
			text: 'Stops the process and starts it again. The node keeps its data.',
			confirm: `Restart ${name}`
		},
		kill: {
			title: `Kill the ${name} process?`,
			text: 'Sends SIGKILL to the process, without a graceful shutdown. The node keeps its data.',
			confirm: `Kill ${name}`
		},
		promote: {
			title: `Promote ${name} to voter?`,
			text: 'The node becomes a voter and counts towards the quorum.',
			confirm: `Promote ${name}`
		},
		transfer: {
			title: `Transfer leadership to ${name}?`,
			text: 'The leader transfers leadership once this node has caught up.',
			confirm: 'Transfer leadership'
		},
		replace: {
			title: `Replace ${name}?`,
			text: 'Deletes the node’s data and adds the node back as a new member. Use this if its data is corrupt.',
			confirm: `Replace ${name}`
		},
		decommission: {
			title: `Decommission ${name}?`,
			text: `Removes the node from the cluster permanently${node.managed ? ' and deletes its data directory' : ''}. This cannot be undone.`,
			confirm: `Decommission ${name}`
		}
	});

	const DANGEROUS: ReadonlySet<NodeAction> = new Set<NodeAction>([
		'stop',
		'kill',
		'replace',
		'decommission'
	]);

	let dry = $state.raw<DryRun | null>(null);
	let isSent = $state(false);

	const texts = $derived(TEXTS[action]);
	const reason = $derived.by(() => {
		if (!dry) return 'Checking the effect on the cluster';
		return dry.allowed ? null : rejectionReason(dry);
	});
	const after = $derived(
		action === 'restart' || action === 'replace' ? `While ${name} is down` : 'After'
	);
	const moves = $derived(
		action === 'transfer'
			? `Leadership will be transferred to ${name}.`
			: 'Leadership will be transferred to another voter first, so that writes continue.'
	);

	async function run() {
		isSent = true;
		try {
			if (node.managed) return announce(await act(name, action));

			const done = `${texts.title.slice(0, -1)}: done`;
			await changeMember(node, action);
			toasts.add({ tone: 'ok', title: done });
		} catch (error) {
			isSent = false;
			throw error;
		}
	}
</script>

<ActionDialog
	title={texts.title}
	description={texts.text}
	word={action === 'decommission' ? name : undefined}
	deed={deedOf(action, name)}
	confirm={texts.confirm}
	danger={DANGEROUS.has(action)}
	disabledReason={reason}
	{run}
	{onclose}
>
	{#if action === 'decommission' && name === live.servedBy}
		<p class="text-warn">
			{name} serves this page. Afterwards, you will need to open the dashboard on another node.
		</p>
	{/if}
	<LiveDryRun
		bind:dry
		ask={(signal) => dryRun(node, action, signal)}
		{after}
		{moves}
		paused={isSent}
	/>
</ActionDialog>

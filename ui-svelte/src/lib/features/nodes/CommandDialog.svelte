<!-- Shows how to add a node, or to start or restart `node`, where no launcher does. -->
<script lang="ts">
	import { HOST } from '$lib/api/credentials';
	import type { Node } from '$lib/api/types';
	import Invitations from '$lib/features/access/Invitations.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { session } from '$lib/state/session.svelte';
	import Command from '$lib/ui/Command.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import { joinCommand, restartCommand } from './commands';

	let { node, onclose }: { node: Node | null; onclose: () => void } = $props();

	const peers = $derived(live.nodes.map((one) => one.peer_address).filter(Boolean));
	const title = $derived(
		node ? `${node.role === null ? 'Start' : 'Restart'} ${node.id}` : 'Add node'
	);
</script>

<Dialog open {title} description={live.cluster?.sentence} size="lg" {onclose}>
	<div class="space-y-3">
		{#if HOST === 'service'}
			<p>
				The replicas are embedded in a service.
				{node ? 'Restart that service' : 'Start another instance of it, and let its replica join'}.
			</p>
		{:else if node}
			<p>
				On the machine of {node.id}, use its service manager, or start it with the same settings as
				before. A leader that is stopped transfers leadership first.
			</p>
			<Command text={restartCommand(node)} label="Copy command" />
		{:else if peers.length === 0}
			<p>
				Other nodes can’t join a standalone node. First, stop it and restart it as a cluster member:
			</p>
			<Command
				text="axon-server run --name node1 --data-dir axon-standalone"
				label="Copy command"
			/>
		{:else}
			<p>Start the new node, with a copy of the cluster’s secret if it has one:</p>
			<Command
				text={joinCommand(live.nodes, `--secret-file FILE --join ${peers.join(',')}`)}
				label="Copy command"
			/>
			<p>It appears here as a standby, and gets a vote whenever the cluster needs a voter.</p>
			{#if session.may('admin')}<Invitations />{/if}
		{/if}
	</div>
</Dialog>

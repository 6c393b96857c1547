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
				{node
					? 'Restart that service'
					: 'To add a node, start another instance of the service and have it join the cluster'}.
			</p>
		{:else if node}
			<p>
				Use the service manager on the machine that runs {node.id}, or start the node manually with
				the same settings as before. If the node is the leader, it transfers leadership before it
				stops.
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
			<p>
				Start the new node with this command. If the cluster has a secret, copy the secret file to
				the new machine first.
			</p>
			<Command
				text={joinCommand(live.nodes, `--secret-file FILE --join ${peers.join(',')}`)}
				label="Copy command"
			/>
			<p>
				The node joins as a standby and is promoted automatically when the cluster needs another
				voter.
			</p>
			{#if session.may('admin')}<Invitations />{/if}
		{/if}
	</div>
</Dialog>

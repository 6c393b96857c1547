<script lang="ts">
	import { live } from '$lib/live/cluster.svelte';
	import AddNode from './AddNode.svelte';
	import CommandDialog from './CommandDialog.svelte';
	import NodeActionDialog from './NodeActionDialog.svelte';
	import RollingRestart from './RollingRestart.svelte';
	import { dialogs } from './actions.svelte';
	import RunningOperation from './RunningOperation.svelte';

	const open = $derived(dialogs.open);

	function onclose() {
		dialogs.open = null;
	}
</script>

{#if open?.kind === 'action'}
	{#key open}
		<NodeActionDialog action={open.action} node={open.node} {onclose} />
	{/key}
{:else if open?.kind === 'operation'}
	<RunningOperation started={open.started} {onclose} />
{:else if open?.kind === 'command'}
	<CommandDialog node={open.node} {onclose} />
{:else if open?.kind === 'add' && live.hasLauncher}
	<AddNode {onclose} />
{:else if open?.kind === 'add'}
	<CommandDialog node={null} {onclose} />
{:else if open?.kind === 'rolling_restart'}
	<RollingRestart {onclose} />
{/if}

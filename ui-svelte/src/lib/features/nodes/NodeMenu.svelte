<!-- The menu of actions on a node. Opening it loads the reasons why actions would be rejected. -->
<script lang="ts">
	import type { NodeAction } from '$lib/api/nodes';
	import type { Node } from '$lib/api/types';
	import Menu from '$lib/ui/Menu.svelte';
	import { loadRejections, nodeActions } from './actions.svelte';

	type Props = {
		node: Node;
		/** Actions that have a button of their own. */
		except?: readonly NodeAction[] | undefined;
	};

	let { node, except }: Props = $props();

	const items = $derived(nodeActions(node, except));
</script>

{#if items.length > 0}
	<Menu label="Actions on {node.id}" {items} onopen={() => void loadRejections(node)} />
{/if}

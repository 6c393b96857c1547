<!-- The menu of actions on a node. Opening it loads the reasons why actions would be rejected. -->
<script lang="ts">
	import { goto } from '$app/navigation';
	import { resolve } from '$app/paths';
	import type { Node } from '$lib/api/types';
	import Menu from '$lib/ui/Menu.svelte';
	import type { MenuItem } from '$lib/ui/types';
	import ScrollText from '@lucide/svelte/icons/scroll-text';
	import SquareArrowOutUpRight from '@lucide/svelte/icons/square-arrow-out-up-right';
	import { loadRejections, nodeActions } from './actions.svelte';

	type Props = {
		node: Node;
		/** Whether to include links to the node's pages; not on these pages themselves. */
		pages?: boolean | undefined;
	};

	let { node, pages = true }: Props = $props();

	const links = $derived<MenuItem[]>([
		{
			label: 'Open',
			icon: SquareArrowOutUpRight,
			onselect: () => void goto(resolve(`/nodes/${node.id}`))
		},
		{
			label: 'View logs',
			icon: ScrollText,
			onselect: () => void goto(resolve(`/nodes/${node.id}/logs`))
		}
	]);
	const items = $derived.by(() => {
		const [first, ...rest] = nodeActions(node);
		if (!pages) return nodeActions(node);
		if (!first) return links;
		return [...links, { ...first, separator: true }, ...rest];
	});
</script>

{#if items.length > 0}
	<Menu label="Actions on {node.id}" {items} onopen={() => void loadRejections(node)} />
{/if}

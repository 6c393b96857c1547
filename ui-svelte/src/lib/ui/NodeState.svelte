<script lang="ts" module>
	import CircleDashed from '@lucide/svelte/icons/circle-dashed';
	import CircleX from '@lucide/svelte/icons/circle-x';
	import LogOut from '@lucide/svelte/icons/log-out';
	import Square from '@lucide/svelte/icons/square';
	import Trash from '@lucide/svelte/icons/trash-2';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import Unplug from '@lucide/svelte/icons/unplug';
	import type { Node } from '$lib/api/types';
	import { isGone } from '$lib/live/cluster-model';
	import type { Icon } from './types';

	/** `dot`: the mark of the normal state. */
	type Look = { label: string; icon: Icon | 'dot'; color: string; since: boolean };

	/** Returns the label and icon for the state of a node. */
	export function look(node: Node): Look {
		if (isGone(node)) return { label: 'Gone', icon: Square, color: 'text-ink-3', since: true };

		switch (node.state) {
			case 'running':
				return (node.membership === 'learner' || node.membership === 'standby') && !node.ready
					? { label: 'Catching up', icon: CircleDashed, color: 'text-learn', since: false }
					: { label: 'Online', icon: 'dot', color: 'text-ink-2', since: false };
			case 'starting':
				return { label: 'Starting', icon: CircleDashed, color: 'text-warn', since: true };
			case 'unreachable':
			case 'unhealthy':
				// A node that responds but is not ready is reachable.
				return node.role === null
					? { label: 'Unreachable', icon: Unplug, color: 'text-crit', since: true }
					: { label: 'Not ready', icon: TriangleAlert, color: 'text-warn', since: false };
			case 'crashed':
				return { label: 'Crashed', icon: CircleX, color: 'text-crit', since: true };
			case 'stopping':
				return { label: 'Stopping', icon: CircleDashed, color: 'text-warn', since: true };
			case 'stopped':
				return { label: 'Stopped', icon: Square, color: 'text-ink-3', since: true };
			case 'decommissioning':
				return { label: 'Decommissioning', icon: LogOut, color: 'text-warn', since: true };
			case 'removed':
				return { label: 'Removed', icon: Trash, color: 'text-ink-3', since: true };
		}
	}
</script>

<script lang="ts">
	import Age from './Age.svelte';

	let { node }: { node: Node } = $props();

	const shown = $derived(look(node));
</script>

<span class="inline-flex items-center gap-1.5 align-middle whitespace-nowrap">
	<span
		class={`inline-flex items-center gap-1.5 ${shown.icon === 'dot' ? '' : 'font-medium'} ${shown.color}`}
	>
		{#if shown.icon === 'dot'}
			<span class="mark mx-1 size-1.5 rounded-full bg-ok" aria-hidden="true"></span>
		{:else}
			<shown.icon class="size-3.5 shrink-0" aria-hidden="true" />
		{/if}
		{shown.label}
	</span>
	{#if shown.since}
		<Age at={node.since} class="text-2xs text-ink-3" />
	{/if}
</span>

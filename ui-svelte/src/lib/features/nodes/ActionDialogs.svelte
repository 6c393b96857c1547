<!-- The dialogs for actions on nodes, loaded when one is opened. The layout mounts them once. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import { operationKey, operationTitle } from '$lib/features/operations/labels';
	import { live } from '$lib/live/cluster.svelte';
	import Lazy from '$lib/ui/Lazy.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import { untrack } from 'svelte';
	import { dialogs } from './actions.svelte';

	// Shows a toast when an operation ends, on whichever page the user is then.
	$effect(() => {
		for (const operation of live.operations) {
			if (operation.state === 'running' || !dialogs.followed.has(operationKey(operation))) continue;
			untrack(() => {
				dialogs.followed.delete(operationKey(operation));
				const title = operationTitle(operation);
				const href = resolve(`/operations/${operation.id}`);
				if (operation.state === 'done') {
					toasts.add({ tone: 'ok', title: `${title}: done`, href });
				} else if (operation.state === 'cancelled') {
					toasts.add({ tone: 'warn', title: `${title}: cancelled`, href });
				} else {
					const text = operation.error ?? 'No reason was given.';
					toasts.add({ tone: 'crit', title: `${title}: failed`, text, href, timeoutMs: null });
				}
			});
		}
	});
</script>

{#if dialogs.open}
	<Lazy load={() => import('./OpenDialog.svelte')} onfail={() => (dialogs.open = null)} />
{/if}

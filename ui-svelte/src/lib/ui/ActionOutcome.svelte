<script lang="ts">
	// Shows why an action was not done, or that it may have been.
	import type { Snippet } from 'svelte';
	import type { Action } from '$lib/state/action.svelte';
	import Banner from './Banner.svelte';

	type Props = {
		action: Action;
		/** Whether the parent shows the present failure in its own way. */
		explained?: boolean | undefined;
		actions?: Snippet | undefined;
	};

	let { action, explained = false, actions }: Props = $props();

	$effect(() => {
		const shown = action;
		shown.viewers += 1;
		return () => (shown.viewers -= 1);
	});
</script>

{#if action.failure !== null && !explained}
	{@const { title, text, isUnknown } = action.failure}
	<div {@attach (banner) => void banner.scrollIntoView({ block: 'nearest' })}>
		<Banner tone={isUnknown ? 'warn' : 'crit'} {title} role="alert" inline {actions}>{text}</Banner>
	</div>
{/if}

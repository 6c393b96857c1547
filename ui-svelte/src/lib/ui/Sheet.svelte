<script lang="ts">
	import type { Snippet } from 'svelte';
	import { session } from '$lib/state/session.svelte';
	import Modal from './Modal.svelte';

	type Props = {
		open: boolean;
		title: string;
		/** A formatted version of the title. */
		heading?: Snippet | undefined;
		/** Whether it fills the window on tablets too. */
		wide?: boolean | undefined;
		description?: string | undefined;
		children?: Snippet | undefined;
		footer?: Snippet | undefined;
		onclose?: (() => void) | undefined;
	};

	let { open = $bindable(), wide = false, ...rest }: Props = $props();
</script>

<!-- On a phone it covers the top bar, which names the cluster. -->
<Modal
	bind:open
	{...rest}
	phoneCaption={session.clusterName}
	look="mr-0! h-dvh max-h-dvh min-h-dvh w-screen max-w-none border-y-0 border-r-0 {wide
		? ''
		: 'sm:w-[28rem]'}"
/>

<script lang="ts">
	import type { Snippet } from 'svelte';
	import { session } from '$lib/state/session.svelte';
	import Modal from './Modal.svelte';

	type Props = {
		open: boolean;
		title: string;
		description?: string | undefined;
		children?: Snippet | undefined;
		footer?: Snippet | undefined;
		onclose?: (() => void) | undefined;
	};

	let { open = $bindable(), ...rest }: Props = $props();
</script>

<!-- On a phone it covers the top bar, which names the cluster. -->
<Modal
	bind:open
	{...rest}
	phoneCaption={session.clusterName}
	look="mr-0! h-dvh max-h-dvh min-h-dvh w-screen max-w-none border-y-0 border-r-0 sm:w-[28rem]"
/>

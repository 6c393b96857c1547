<script lang="ts">
	import Check from '@lucide/svelte/icons/check';
	import CopyIcon from '@lucide/svelte/icons/copy';
	import { copyText } from './clipboard';
	import IconButton from './IconButton.svelte';

	type Props = {
		/** The text to copy, or a function that returns it. */
		text: string | (() => string | Promise<string>);
		label: string;
	};

	let { text, label }: Props = $props();

	let copied = $state(false);

	$effect(() => {
		if (!copied) return;
		const timer = setTimeout(() => (copied = false), 1500);
		return () => clearTimeout(timer);
	});

	async function copy() {
		copied = await copyText(typeof text === 'string' ? text : text());
	}
</script>

<IconButton icon={copied ? Check : CopyIcon} label={copied ? 'Copied' : label} onclick={copy} />

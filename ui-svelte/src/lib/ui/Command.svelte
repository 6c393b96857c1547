<script lang="ts">
	// Commands or code to copy.
	import Copy from './Copy.svelte';

	let { text, label }: { text: string; label: string } = $props();
</script>

<div class="flex w-full items-start gap-2 rounded-ctl bg-inset py-2 pr-2 pl-3 text-left">
	<pre class="min-w-0 flex-1 num text-xs leading-5 wrap-anywhere whitespace-pre-wrap"><code
			>{text}</code
		></pre>
	<Copy {text} {label} />
</div>

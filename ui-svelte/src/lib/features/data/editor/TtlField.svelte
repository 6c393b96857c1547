<script lang="ts">
	import Input from '$lib/ui/Input.svelte';
	import type { Draft } from './draft.svelte';

	let { draft }: { draft: Draft } = $props();

	const id = $props.id();
</script>

<div class="flex flex-wrap items-center gap-x-2 gap-y-1 text-xs">
	<label for={id} class="font-medium">Time to live</label>
	<Input
		{id}
		bind:value={draft.fields.ttl}
		mono
		inputmode="numeric"
		placeholder="seconds"
		class="w-24"
	/>
	<span class="text-ink-3">
		{draft.fields.expiring
			? 'Leave empty to keep the expiry, or enter 0 to remove it'
			: 'Leave empty for no expiry'}
	</span>
</div>

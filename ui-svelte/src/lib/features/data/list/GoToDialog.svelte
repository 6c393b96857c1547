<script lang="ts">
	// Shows the list from a key on, even if the key does not exist.
	import { display, fromShown } from '$lib/format/key';
	import type { Bytes } from '$lib/keys/range';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';

	type Props = { prefix: Bytes; ongo: (key: Bytes) => void; onclose: () => void };

	let { prefix, ongo, onclose }: Props = $props();

	let open = $state(true);

	// svelte-ignore state_referenced_locally
	let typed = $state(display(prefix).text);
</script>

<Dialog bind:open title="Go to key" size="sm" {onclose}>
	<form
		id="go-to"
		onsubmit={(event) => {
			event.preventDefault();
			open = false;
			ongo(fromShown(typed));
		}}
	>
		<Field label="Key" hint="The list starts at this key, or at the next one if it does not exist.">
			<Input
				bind:value={typed}
				mono
				autofocus
				autocomplete="off"
				spellcheck="false"
				autocapitalize="off"
			/>
		</Field>
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" form="go-to">Go</Button>
	{/snippet}
</Dialog>

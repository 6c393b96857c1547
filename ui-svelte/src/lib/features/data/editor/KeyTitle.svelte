<script lang="ts">
	// The name of the open key.
	import { visibleName } from '$lib/format/key';
	import { keyParts, shorten } from '$lib/keys/shorten';

	let { key }: { key: Uint8Array } = $props();

	/** Keys can be several KiB long, which would leave no room for the value. */
	const CHARACTERS_MAX = 200;

	const name = $derived(visibleName(key));
	const { above, own } = $derived(keyParts(shorten(name, CHARACTERS_MAX)));
</script>

<span class="block pt-1 num text-sm font-semibold wrap-anywhere" title={name}
	><span class="font-normal text-ink-3">{above}</span><wbr />{own}</span
>

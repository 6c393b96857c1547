<script lang="ts" module>
	import { asText } from '$lib/format/key';
	import { readable } from '$lib/keys/preview';
	import { isMostlyStrings, readableStrings } from '$lib/keys/strings';
	import { prettyJson } from './json';

	export type Form = 'json' | 'text' | 'strings' | 'hex';

	/** Returns the forms in which a value can be shown, best first. `whole`: whether it is complete. */
	export function formsOf(value: Uint8Array, whole = true): [Form, ...Form[]] {
		const text = readable(value, !whole);
		if (text === null) {
			// UTF-8 with control characters, such as colored log output, can also be shown as text.
			const rest: Form[] = asText(value) === null ? [] : ['text'];
			return isMostlyStrings(value) ? ['strings', 'hex', ...rest] : ['hex', 'strings', ...rest];
		}
		return whole && prettyJson(text) !== null ? ['json', 'text', 'hex'] : ['text', 'hex'];
	}
</script>

<script lang="ts">
	// Shows a value. Only visible rows are in the DOM.
	import { hexRow, hexRows, ROW_BYTES } from '$lib/keys/hex';
	import VirtualList from '$lib/ui/VirtualList.svelte';
	import Editor from './Editor.svelte';
	import { toLf, usesCrlf } from './line-endings';
	import { guessSyntax, syntaxOfKey } from './syntax';

	type Props = { key: Uint8Array; value: Uint8Array; form: Form; topLine?: number };

	let { key, value, form, topLine = $bindable(1) }: Props = $props();

	/** The width that a full row of the hex dump needs. */
	const HEX_ROW_PX = 580;

	let width = $state(0);
	const text = $derived.by(() => {
		if (form === 'strings') return readableStrings(value).join('\n');

		const stored = asText(value) ?? readable(value, true) ?? '';
		if (form === 'json') return prettyJson(stored) ?? stored;
		return usesCrlf(stored) ? toLf(stored) : stored;
	});
	const syntax = $derived.by(() => {
		if (form === 'strings') return null;
		return form === 'json' ? 'JSON' : (syntaxOfKey(key) ?? guessSyntax(text));
	});
	const rowBytes = $derived(width < HEX_ROW_PX ? ROW_BYTES / 2 : ROW_BYTES);
	const hex = $derived(
		form === 'hex' ? Array.from({ length: hexRows(value, rowBytes) }, (_, row) => row) : []
	);
</script>

<div class="h-full min-h-0" bind:clientWidth={width}>
	{#if value.length === 0}
		<p class="p-4 text-sm text-ink-3">The value is empty.</p>
	{:else if form === 'hex'}
		<VirtualList
			items={hex}
			rowHeight={20}
			key={(row) => row}
			label="Value, as hex"
			class="h-full overflow-x-auto! py-2"
		>
			{#snippet row(index)}
				{@const line = hexRow(value, index, rowBytes)}
				<div class="flex gap-3 px-4 num text-xs leading-5 whitespace-pre">
					<span class="text-ink-3 select-none">{line.offset}</span>
					<span class="shrink-0" style:width="{3 * rowBytes}ch">{line.digits}</span>
					<span class="text-ink-2">{line.text}</span>
				</div>
			{/snippet}
		</VirtualList>
	{:else if text === ''}
		<p class="p-4 text-sm text-ink-3">The value contains no readable strings.</p>
	{:else}
		<Editor bind:topLine {text} {syntax} label="Stored value" readonly />
	{/if}
</div>

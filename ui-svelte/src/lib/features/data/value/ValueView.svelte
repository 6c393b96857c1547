<script lang="ts" module>
	import { readable } from '$lib/keys/preview';
	import { prettyJson } from './json';

	export type Form = 'json' | 'text' | 'hex';

	/** Returns the form in which a value is opened. `whole`: whether these are all its bytes. */
	export function bestForm(value: Uint8Array, whole = true): Form {
		const text = readable(value);
		if (text === null) return 'hex';
		return whole && prettyJson(text) !== null ? 'json' : 'text';
	}
</script>

<script lang="ts">
	// Shows a value. Only visible rows are in the DOM.
	import { asText } from '$lib/format/key';
	import { hexRow, hexRows } from '$lib/keys/hex';
	import { tokens } from '$lib/ui/highlight';
	import VirtualList from '$lib/ui/VirtualList.svelte';
	import { rowsOf } from './lines';

	type Props = { value: Uint8Array; form: Form };

	let { value, form }: Props = $props();

	const COLOUR = { plain: '', string: 'text-ok', number: 'text-warn', word: 'text-accent' };

	/** The width of a character of the monospaced font at this size. */
	const CHARACTER_PX = 7;
	const HEX_ROW_BYTES = 8;

	let width = $state(0);
	const text = $derived(form === 'hex' ? '' : (asText(value) ?? ''));
	const shown = $derived(form === 'json' ? (prettyJson(text) ?? text) : text);
	const digits = $derived(String(shown.split('\n', 100_000).length).length);
	const columns = $derived(Math.max(24, Math.floor(width / CHARACTER_PX) - digits - 6));
	const lines = $derived(form === 'hex' || width === 0 ? [] : rowsOf(shown, columns));
	const hex = $derived(
		form === 'hex' ? Array.from({ length: hexRows(value, HEX_ROW_BYTES) }, (_, row) => row) : []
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
				{@const line = hexRow(value, index, HEX_ROW_BYTES)}
				<div class="flex gap-3 px-3 num text-xs leading-5 whitespace-pre">
					<span class="text-ink-3 select-none">{line.offset}</span>
					<span class="w-[24ch] shrink-0">{line.digits}</span>
					<span class="text-ink-2">{line.text}</span>
				</div>
			{/snippet}
		</VirtualList>
	{:else}
		<VirtualList
			items={lines.map((row, at) => ({ ...row, at }))}
			rowHeight={20}
			key={(row) => row.at}
			label={form === 'json' ? 'Value, as JSON' : 'Value, as text'}
			class="h-full overflow-x-auto! py-2"
		>
			{#snippet row({ line, text: part, quoted })}
				<div class="flex num text-xs leading-5 whitespace-pre">
					<span
						class="shrink-0 pr-3 pl-2 text-right text-ink-3 select-none"
						style:width="{digits + 3}ch"
						aria-hidden="true">{line ?? ''}</span
					><span
						>{#if form === 'json'}{#each tokens(part, quoted) as token, n (n)}<span
									class={COLOUR[token.kind]}>{token.text}</span
								>{/each}{:else}{part}{/if}</span
					>
				</div>
			{/snippet}
		</VirtualList>
	{/if}
</div>

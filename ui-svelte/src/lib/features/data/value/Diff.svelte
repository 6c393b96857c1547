<script lang="ts" module>
	/** A value with a name: `Version 3`. */
	export type Named = { name: string; value: Uint8Array };
</script>

<script lang="ts">
	// The difference between two values, in one column or side by side.
	import { onMount } from 'svelte';
	import { difference } from './difference';
	import { canHighlight, guessSyntax } from './syntax';

	type Props = { before: Named; after: Named; columns?: boolean | undefined };

	let { before, after, columns = false }: Props = $props();

	const found = $derived(difference(before.value, after.value));
	let parent = $state<HTMLDivElement>();
	let failed = $state(false);

	onMount(() => {
		let destroy = () => {};
		let gone = false;
		import('./codemirror-merge').then(
			async ({ compareTexts, loadLanguage }) => {
				if (found.kind === 'same') return;
				const syntax = found.kind === 'json' ? 'JSON' : guessSyntax(found.after);
				const isFlat = canHighlight(found.before) && canHighlight(found.after);
				const language = await loadLanguage(isFlat ? syntax : null);
				if (gone || !parent) return;

				const view = compareTexts(parent, { ...found, language, columns });
				destroy = () => view.destroy();
			},
			() => (failed = true)
		);
		return () => {
			gone = true;
			destroy();
		};
	});
</script>

{#if found.kind === 'same'}
	<p class="text-ink-2">{before.name} and {after.name} are identical.</p>
{:else}
	<p class="mb-2 text-xs text-ink-3 {columns ? 'grid grid-cols-2 gap-4' : ''}">
		<span><span class="text-crit">Removed</span>: only in {before.name}.</span>
		<span><span class="text-ok">Added</span>: only in {after.name}.</span>
	</p>
	{#if found.kind === 'hex'}
		<p class="mb-2 text-xs text-ink-3">Binary values are compared in hex.</p>
	{/if}
	{#if failed}
		<p class="text-crit">The diff view could not be loaded.</p>
	{/if}
	<div
		bind:this={parent}
		class="max-h-96 min-h-24 overflow-auto rounded-ctl border border-line"
	></div>
{/if}

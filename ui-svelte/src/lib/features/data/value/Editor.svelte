<script lang="ts">
	// A text editor. CodeMirror is loaded on demand; if that fails, a plain text field replaces it.
	import { onMount } from 'svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import type { TextEditor } from './codemirror';
	import { canHighlight, type Syntax } from './syntax';

	type Props = {
		text: string;
		label: string;
		/** The first visible line. The editor opens there, and updates it as the user scrolls. */
		topLine: number;
		syntax: Syntax | null;
		readonly?: boolean | undefined;
		/** The offset of an error to mark. */
		errorAt?: number | null | undefined;
		/** Whether to focus the editor once it has loaded. */
		focus?: boolean | undefined;
		onsave?: (() => void) | undefined;
	};

	let {
		text = $bindable(),
		topLine = $bindable(),
		label,
		syntax,
		readonly = false,
		errorAt = null,
		focus = false,
		onsave = () => {}
	}: Props = $props();

	let parent: HTMLDivElement;
	let plain = $state(false);
	let editor = $state.raw<TextEditor | null>(null);
	const highlighted = $derived(syntax !== null && canHighlight(text) ? syntax : null);

	onMount(() => {
		let gone = false;
		import('./codemirror').then(
			({ edit }) => {
				if (gone) return;
				const onchange = (changed: string) => (text = changed);
				const onscroll = (line: number) => (topLine = line);
				editor = edit({ parent, text, topLine, readonly, label, onchange, onscroll, onsave });
				if (focus) editor.focus();
			},
			() => (plain = true)
		);
		return () => {
			gone = true;
			editor?.destroy();
		};
	});

	export const reveal = (at: number) => editor?.reveal(at);

	$effect(() => editor?.setText(text));
	$effect(() => void editor?.setSyntax(highlighted));
	$effect(() => editor?.markError(errorAt));
</script>

{#if plain}
	<textarea
		class="size-full control resize-none num text-xs"
		aria-label={label}
		spellcheck="false"
		{readonly}
		bind:value={text}></textarea>
{:else if !editor}
	<Skeleton class="m-3 h-4 w-1/2" />
{/if}
<div
	bind:this={parent}
	class={`relative h-full min-h-0 overflow-hidden after:pointer-events-none after:absolute after:inset-0 after:z-10 after:border-accent has-[.cm-content:focus-visible]:after:border-2 ${plain ? 'hidden' : ''}`}
></div>

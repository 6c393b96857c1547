<script lang="ts">
	// A text editor. CodeMirror is loaded on demand; if that fails, a plain text field replaces it.
	import { onMount } from 'svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import type { TextEditor } from './codemirror';

	type Props = {
		text: string;
		label: string;
		json?: boolean | undefined;
		/** The offset of an error to mark. */
		errorAt?: number | null | undefined;
		/** Whether to focus the editor once it has loaded. */
		focus?: boolean | undefined;
		onsave: () => void;
	};

	let {
		text = $bindable(),
		label,
		json = false,
		errorAt = null,
		focus = false,
		onsave
	}: Props = $props();

	let parent: HTMLDivElement;
	let plain = $state(false);
	let editor = $state.raw<TextEditor | null>(null);

	onMount(() => {
		let gone = false;
		import('./codemirror').then(
			({ edit }) => {
				if (gone) return;
				const onchange = (changed: string) => (text = changed);
				editor = edit({ parent, text, json, label, onchange, onsave });
				if (focus) editor.focus();
			},
			() => (plain = true)
		);
		return () => {
			gone = true;
			editor?.destroy();
		};
	});

	$effect(() => editor?.setText(text));
	$effect(() => editor?.setJson(json));
	$effect(() => editor?.markError(errorAt));
</script>

{#if plain}
	<textarea
		class="size-full control resize-none num text-xs"
		aria-label={label}
		spellcheck="false"
		bind:value={text}></textarea>
{:else if !editor}
	<Skeleton class="m-3 h-4 w-1/2" />
{/if}
<div
	bind:this={parent}
	class={`h-full min-h-0 overflow-hidden focus-within:outline-2 focus-within:-outline-offset-2 focus-within:outline-accent ${plain ? 'hidden' : ''}`}
></div>

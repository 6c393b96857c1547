<script lang="ts">
	// The native dialog that Dialog and Sheet use. It traps the focus and restores it.
	import { onMount, untrack, type Snippet } from 'svelte';
	import X from '@lucide/svelte/icons/x';
	import IconButton from './IconButton.svelte';
	import { toasts } from './toasts.svelte';

	type Props = {
		open: boolean;
		title: string;
		/** A formatted version of the title. */
		heading?: Snippet | undefined;
		description?: string | undefined;
		/** A line above the title, on phones only. */
		phoneCaption?: string | undefined;
		look: string;
		children?: Snippet | undefined;
		footer?: Snippet | undefined;
		onclose?: (() => void) | undefined;
	};

	let {
		open = $bindable(),
		title,
		heading,
		description,
		phoneCaption,
		look,
		children,
		footer,
		onclose
	}: Props = $props();

	const FIELD = 'input:not([disabled]), select, textarea, [contenteditable]';

	const id = $props.id();
	let dialog: HTMLDialogElement;
	/** A press that starts inside and ends outside, as when selecting text, is not a click on the backdrop. */
	let pressedBackdrop = false;

	$effect(() => {
		if (open && !dialog.open) {
			dialog.showModal();
			firstControl()?.focus();
		} else if (!open && dialog.open) dialog.close();
	});

	$effect(() => {
		if (!open) return;
		const modal = dialog;
		untrack(() => (toasts.modals = [...toasts.modals, modal]));
		return () => (toasts.modals = toasts.modals.filter((other) => other !== modal));
	});

	/**
	 * Returns the control to focus: the first field, or else the first button of the footer; not the close
	 * button.
	 */
	function firstControl(): HTMLElement | null {
		return (
			dialog.querySelector('[autofocus]') ??
			dialog.querySelector(FIELD) ??
			dialog.querySelector('footer button')
		);
	}

	/** A stray click must neither discard what was typed, nor cancel what is running. */
	const closesOnBackdrop = () => dialog.querySelector('form, footer') === null;

	// A dialog that is removed has no more to report: its `onclose` could close its successor.
	let isRemoved = false;
	onMount(() => () => {
		isRemoved = true;
		dialog.close();
	});
</script>

<dialog
	bind:this={dialog}
	aria-labelledby="{id}-title"
	aria-describedby={description ? `${id}-text` : undefined}
	class={`m-auto border border-line bg-surface text-ink shadow-overlay backdrop:bg-scrim ${look}`}
	onclose={() => {
		if (isRemoved) return;
		open = false;
		onclose?.();
	}}
	onpointerdown={(event) => (pressedBackdrop = event.target === dialog)}
	onclick={(event) => {
		if (event.target === dialog && pressedBackdrop && closesOnBackdrop()) dialog.close();
	}}
>
	{#if open}
		<div class="flex max-h-[inherit] min-h-[inherit] flex-col">
			<header class="flex items-start gap-3 px-5 pt-4">
				<div class="min-w-0 flex-1">
					{#if phoneCaption}
						<p class="text-xs wrap-anywhere text-ink-3 sm:hidden">{phoneCaption}</p>
					{/if}
					<h2 id="{id}-title" class="text-lg font-semibold tracking-tight wrap-anywhere">
						{#if heading}{@render heading()}{:else}{title}{/if}
					</h2>
					{#if description}
						<p id="{id}-text" class="mt-1 text-sm text-ink-2">{description}</p>
					{/if}
				</div>
				<IconButton icon={X} label="Close" hint={false} onclick={() => dialog.close()} />
			</header>
			<div class="relative min-h-0 flex-1 overflow-y-auto px-5 py-4 text-sm">
				{@render children?.()}
			</div>
			{#if footer}
				<footer
					class="flex flex-wrap items-center justify-end gap-2 border-t border-line px-5 py-3 pb-[max(0.75rem,env(safe-area-inset-bottom))]"
				>
					{@render footer()}
				</footer>
			{/if}
		</div>
	{/if}
</dialog>

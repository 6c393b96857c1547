<script lang="ts">
	import { onMount, untrack } from 'svelte';
	import Search from '@lucide/svelte/icons/search';
	import { messageOf } from '$lib/api/client';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import { palette } from '$lib/state/palette.svelte';
	import { Resource } from '$lib/state/resource.svelte';
	import Kbd from '$lib/ui/Kbd.svelte';
	import { commands, keysOf, type Command } from './commands';

	const id = $props.id();
	/** The key search starts after this pause in typing. */
	const PAUSE_MS = 150;

	let dialog: HTMLDialogElement;
	let list: HTMLElement | undefined = $state();
	let query = $state('');
	let at = $state(0);
	/** Whether Enter was pressed before there was a result. */
	let isEntered = $state(false);

	const keys = new Resource(async (signal) => {
		const text = query.trim();
		if (text === '') return [];
		await new Promise((resume) => setTimeout(resume, PAUSE_MS));
		return keysOf(text, signal);
	}).follow();

	const found = $derived([...commands(query, live.nodes), ...(keys.value ?? [])]);
	const here = $derived(Math.max(0, Math.min(at, found.length - 1)));

	onMount(() => {
		dialog.showModal();
		return () => dialog.close();
	});

	$effect(() => {
		if (!isEntered || keys.state === 'loading') return;
		isEntered = false;
		untrack(() => choose(found[0]));
	});

	$effect(() => {
		list?.querySelector('[aria-selected="true"]')?.scrollIntoView({ block: 'nearest' });
		void here;
	});

	function choose(command: Command | undefined) {
		if (!command || command.disabledReason) return;
		// Close first: that restores the focus, and the command may move it.
		dialog.close();
		command.run();
	}

	function onkeydown(event: KeyboardEvent) {
		const last = found.length - 1;
		const to: Record<string, number> = {
			ArrowDown: here >= last ? 0 : here + 1,
			ArrowUp: here <= 0 ? last : here - 1
		};
		if (event.key === 'Enter' && !event.isComposing) {
			isEntered = found.length === 0;
			choose(found[here]);
		} else if (to[event.key] === undefined) return;
		else at = to[event.key] ?? 0;
		event.preventDefault();
	}
</script>

<dialog
	bind:this={dialog}
	aria-label="Search pages, nodes, actions and keys"
	class="mx-auto mt-[12dvh] mb-auto max-h-[min(32rem,76dvh)] w-[min(36rem,calc(100vw-2rem))] max-w-none overflow-hidden rounded-card border border-line-strong bg-surface text-ink shadow-overlay backdrop:bg-scrim"
	onclose={() => (palette.open = false)}
	onpointerdown={(event) => event.target === dialog && dialog.close()}
>
	<div class="flex max-h-[inherit] flex-col">
		<div class="flex items-center gap-2.5 border-b border-line px-4">
			<Search class="size-4 shrink-0 text-ink-3" aria-hidden="true" />
			<input
				type="text"
				role="combobox"
				aria-label="Search pages, nodes, actions and keys"
				aria-expanded="true"
				aria-controls="{id}-list"
				aria-activedescendant={found.length > 0 ? `${id}-${here}` : undefined}
				aria-autocomplete="list"
				autocomplete="off"
				autocapitalize="off"
				spellcheck="false"
				placeholder="Go to node, key…"
				class="min-h-12 w-full bg-transparent text-lg outline-none placeholder:text-ink-3 sm:text-base"
				bind:value={query}
				oninput={() => ([at, isEntered] = [0, false])}
				{onkeydown}
			/>
			<Kbd keys="Escape" />
		</div>
		<div
			bind:this={list}
			id="{id}-list"
			role="listbox"
			aria-label="Results"
			class="min-h-0 flex-1 overflow-y-auto p-1.5"
		>
			{#each found as command, n (n)}
				{#if command.group !== found[n - 1]?.group}
					<div role="presentation" class="px-2.5 pt-2 pb-1 text-xs font-medium text-ink-3">
						{command.group}
					</div>
				{/if}
				<button
					type="button"
					id="{id}-{n}"
					role="option"
					tabindex="-1"
					aria-selected={n === here}
					aria-disabled={command.disabledReason ? true : undefined}
					class="flex touch-y w-full items-center gap-2.5 rounded-md px-2.5 py-1.5 text-left text-sm {n ===
					here
						? 'segment-on bg-hover'
						: ''} {command.disabledReason ? 'text-ink-3' : ''}"
					onpointermove={() => (at = n)}
					onclick={() => choose(command)}
				>
					<command.icon class="size-4 shrink-0 text-ink-3" aria-hidden="true" />
					{#if command.key}<KeyName bytes={command.key} lines={2} />{:else}
						<span class="min-w-0 flex-1 truncate {command.mono ? 'num' : ''}">{command.label}</span>
					{/if}
					{#if command.disabledReason}
						<span class="max-w-[50%] truncate text-xs text-ink-3">{command.disabledReason}</span>
					{:else if command.note}
						<span class="truncate num text-xs text-ink-3">{command.note}</span>
					{/if}
					{#if command.keys}<Kbd keys={command.keys} />{/if}
				</button>
			{/each}
		</div>
		{#if found.length === 0 && keys.state !== 'failed'}
			<p class="px-4 pb-4 text-sm text-ink-2" role="status">
				{keys.state === 'loading' ? 'Searching…' : 'No results.'}
			</p>
		{/if}
		{#if keys.state === 'failed'}
			<p class="border-t border-line px-4 py-2 text-xs text-warn" role="status">
				The keys could not be searched. {messageOf(keys.error)}
			</p>
		{/if}
	</div>
</dialog>

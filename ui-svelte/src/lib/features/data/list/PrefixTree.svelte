<script lang="ts">
	// The key prefixes as a tree. The arrow keys navigate it, and each level is loaded when it is opened.
	import { tick } from 'svelte';
	import ChevronRight from '@lucide/svelte/icons/chevron-right';
	import Folder from '@lucide/svelte/icons/folder';
	import FolderOpen from '@lucide/svelte/icons/folder-open';
	import Pin from '@lucide/svelte/icons/pin';
	import { count } from '$lib/format/count';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { keyLabel } from '$lib/keys/shorten';
	import { parseViewState } from '$lib/keys/url';
	import { pins } from '$lib/state/pins.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Select from '$lib/ui/Select.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { branchesInView, ownPart, type Branch, type PrefixTree } from './tree.svelte';

	type Props = {
		tree: PrefixTree;
		prefix: Bytes;
		/** Without a title: the surrounding sheet has one. */
		bare?: boolean | undefined;
		onchoose: (prefix: Bytes) => void;
	};

	let { tree, prefix, bare = false, onchoose }: Props = $props();

	const DELIMITERS = ['/', ':', '.', '-'].map((value) => ({ value, label: value }));

	let list = $state<HTMLUListElement>();
	const chosen = $derived(keyId(prefix));
	const branches = $derived(branchesInView(tree.root));
	const levels = $derived([
		tree.root,
		...branches.map(({ branch }) => branch).filter((b) => b.open)
	]);
	/** The item that is in the tab order. */
	const entry = $derived(
		Math.max(
			0,
			branches.findIndex(({ branch }) => branch.id === chosen)
		)
	);

	function choose(branch: Branch) {
		void tree.toggle(branch, true);
		onchoose(branch.prefix);
	}

	async function focusOn(at: number) {
		await tick();
		const items = list?.querySelectorAll<HTMLElement>('[role="treeitem"]');
		items?.[Math.max(0, Math.min(at, branches.length - 1))]?.focus();
	}

	function onkeydown(event: KeyboardEvent, branch: Branch, at: number) {
		if (event.ctrlKey || event.metaKey || event.altKey) return;
		const parent = branches.findIndex((other) => other.branch === branch.parent);
		const acts: Record<string, () => void> = {
			ArrowDown: () => void focusOn(at + 1),
			ArrowUp: () => void focusOn(at - 1),
			Home: () => void focusOn(0),
			End: () => void focusOn(branches.length - 1),
			ArrowRight: () => void (branch.open ? focusOn(at + 1) : tree.toggle(branch, true)),
			ArrowLeft: () => {
				if (branch.open) void tree.toggle(branch, false);
				else if (parent >= 0) void focusOn(parent);
			},
			Enter: () => choose(branch),
			' ': () => choose(branch)
		};
		const act = acts[event.key];
		if (!act) return;
		event.preventDefault();
		event.stopPropagation();
		act();
	}
</script>

<div class="flex items-center gap-1.5 px-2 py-1.5 text-xs font-medium text-ink-3">
	<h2 class={`flex-1 ${bare ? 'sr-only' : ''}`}>Prefixes</h2>
	<span aria-hidden="true" class="font-normal whitespace-nowrap">delimiter</span>
	<Select
		label="Delimiter"
		class="w-12 shrink-0"
		small
		options={DELIMITERS}
		bind:value={() => tree.delimiter, (delimiter) => tree.split(delimiter)}
	/>
</div>
<button
	type="button"
	class={`mb-0.5 flex touch-y w-full items-center gap-1.5 rounded-md px-2 py-1 text-left text-xs press ${chosen === '' ? 'bg-accent-soft font-medium text-accent' : 'text-ink-2 hover:bg-hover'}`}
	aria-pressed={chosen === ''}
	onclick={() => onchoose(new Uint8Array())}
	>{session.may('read', ALL_KEYS) ? 'All keys' : 'Your keys'}</button
>
{#if pins.all.length > 0}
	<ul aria-label="Pinned prefixes" class="mb-1 border-b border-line pb-1">
		{#each pins.all as pin (pin)}
			{@const pinned = parseViewState(`?prefix=${pin}`).prefix}
			<li>
				<button
					type="button"
					class={`flex touch-y w-full items-center gap-1.5 rounded-md px-2 py-1 text-left text-xs press ${keyId(pinned) === chosen ? 'bg-accent-soft text-accent' : 'text-ink-2 hover:bg-hover'}`}
					onclick={() => onchoose(pinned)}
				>
					<Pin class="size-3.5 shrink-0 text-ink-3" aria-hidden="true" />
					<KeyName bytes={pinned} lines={2} />
				</button>
			</li>
		{/each}
	</ul>
{/if}
{#if tree.root.error !== null}
	<ErrorBanner error={tree.root.error} what="The prefixes could not be read" />
{:else if tree.root.revision === null}
	<div class="space-y-2 p-2">
		{#each [1, 2, 3, 4] as n (n)}<Skeleton class="h-4 w-full" />{/each}
	</div>
{:else if branches.length === 0 && tree.root.next === null}
	<p class="px-2 py-1 text-xs text-ink-3">No prefixes to show.</p>
{/if}
<ul
	bind:this={list}
	role="tree"
	aria-label="Key prefixes"
	class="min-h-0 flex-1 overflow-y-auto text-sm"
>
	{#each branches as { branch, depth }, at (branch.id)}
		{@const here = branch.id === chosen}
		{@const Icon = branch.open ? FolderOpen : Folder}
		<li
			role="treeitem"
			aria-level={depth + 1}
			aria-expanded={branch.open}
			aria-selected={here}
			tabindex={at === entry ? 0 : -1}
			class={`flex touch-y cursor-pointer items-center gap-1 rounded-md py-1 pr-2 press focus-visible:-outline-offset-2 ${here ? 'bg-accent-soft text-accent' : 'text-ink-2 hover:bg-hover'}`}
			style:padding-left="{depth * 12}px"
			onclick={() => choose(branch)}
			onkeydown={(event) => onkeydown(event, branch, at)}
		>
			<!-- For the pointer only; the arrow keys do the same. -->
			<span
				class="grid size-6 shrink-0 place-items-center text-ink-3"
				aria-hidden="true"
				onclick={(event) => {
					event.stopPropagation();
					void tree.toggle(branch);
				}}
			>
				<ChevronRight class={`size-3.5 ${branch.open ? 'rotate-90' : ''}`} />
			</span>
			<Icon
				class={`size-4 shrink-0 ${branch.open ? 'text-accent' : 'text-ink-3'}`}
				aria-hidden="true"
			/>
			<span class="min-w-0 flex-1 text-xs"><KeyName bytes={ownPart(branch)} lines={2} /></span>
			{#if branch.child}
				<span class="num text-2xs text-ink-3"
					>{count(branch.child.count)}{branch.child.more ? '+' : ''}</span
				>
			{/if}
		</li>
	{/each}
</ul>
{#each levels.filter((level) => level.next !== null || (level.error !== null && level !== tree.root)) as level (level.id)}
	<div class="border-t border-line px-2 py-1.5 text-xs text-ink-3">
		{#if level.error !== null}
			<ErrorBanner error={level.error} what="The prefixes could not be read" />
		{/if}
		{#if level.next !== null}
			<p>
				{count(level.seen)} keys and prefixes listed under
				<span class="num break-all">{level.id === '' ? 'the root' : keyLabel(level.prefix)}</span>.
			</p>
		{/if}
		<Button size="sm" variant="ghost" busy={level.loading} onclick={() => tree.more(level)}
			>Load more</Button
		>
	</div>
{/each}
{#if tree.root.revision}
	<p class="px-2 pt-1.5 pb-1 text-xs text-ink-3">
		Counted at revision <span class="num">{count(tree.root.revision)}</span>.
	</p>
{/if}

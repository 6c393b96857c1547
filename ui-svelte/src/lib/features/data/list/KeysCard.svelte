<script lang="ts">
	// The card with the key list: search, rows and position.
	import { untrack, type Snippet } from 'svelte';
	import Database from '@lucide/svelte/icons/database';
	import Search from '@lucide/svelte/icons/search';
	import TextSearch from '@lucide/svelte/icons/text-search';
	import Trash2 from '@lucide/svelte/icons/trash-2';
	import type { Entry } from '$lib/api/kv';
	import { isCompacted } from '$lib/api/problem';
	import { plural } from '$lib/format/count';
	import { display, fromShown } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { dataHref } from '$lib/keys/url';
	import { pins } from '$lib/state/pins.svelte';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Kbd from '$lib/ui/Kbd.svelte';
	import Menu from '$lib/ui/Menu.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import type { DialogRequest } from './dialog-request';
	import type { Find } from './find.svelte';
	import FindResults from './FindResults.svelte';
	import KeyTable from './KeyTable.svelte';
	import type { KeyList } from './list.svelte';
	import ListFooter from './ListFooter.svelte';
	import type { Selection } from './selection.svelte';

	type Props = {
		list: KeyList;
		selection: Selection;
		prefix: Bytes;
		openKey: Bytes | null;
		writeReason: string | null;
		onask: (what: DialogRequest) => void;
		/** The search of key names: for `findText`, or else for the end of a prefix that has no keys. */
		find: Find | null;
		findText: string | null;
		onfind: (text: string | null) => void;
		onsearch: (prefix: Bytes) => void;
		onsearchnow: (prefix: Bytes) => void;
		onopen: (entry: Entry) => void;
		onedit: (entry: Entry) => void;
		onrefresh: () => void;
		/** Shown before the search field. */
		children?: Snippet | undefined;
	};

	let {
		list,
		selection,
		prefix,
		openKey,
		writeReason,
		onask,
		find,
		findText,
		onfind,
		onsearch,
		onsearchnow,
		onopen,
		onedit,
		onrefresh,
		children
	}: Props = $props();

	/** The search starts after this pause in typing. */
	const TYPING_MS = 250;

	let table = $state<KeyTable>();
	let seen = $state({ from: 0, to: 0 });
	let typed = $state('');
	/** Whether the text is matched as a substring of key names, not as a prefix. */
	let inside = $state(false);
	let typing: ReturnType<typeof setTimeout> | undefined;
	const prefixId = $derived(keyId(prefix));

	$effect(() => {
		void prefixId;
		const text = findText;
		untrack(() => {
			// The URL follows the field with a delay, and must not undo what was typed since.
			if (typing !== undefined) return;
			if (text !== null) [typed, inside] = [text, true];
			else if (!inside && keyId(fromShown(typed)) !== prefixId) typed = display(prefix).text;
		});
	});
	$effect(() => () => clearTimeout(typing));

	export const show = async (end: 'first' | 'last') => table?.show(end);
	export const focus = async (key: Bytes | null) => table?.focus(key);
	export const move = async (by: number) => table?.move(by);
	export const select = (range: boolean) => table?.select(range);
	export const focused = () => table?.focused() ?? null;

	/** Returns the first visible key; null: the list is at its start. */
	export function top(): Bytes | null {
		return list.atStart && seen.from === 0 ? null : (list.rows[seen.from]?.key ?? null);
	}

	/** Shows the list from `key` on. */
	export async function jump(key: Bytes): Promise<void> {
		await list.open(prefix, list.read, key);
		await table?.show('first');
		await table?.focus(key);
	}

	async function toStart() {
		if (!list.atStart) await list.refresh();
		await table?.show('first');
	}

	async function toEnd() {
		if (!list.atEnd) await list.toEnd();
		await table?.show('last');
	}

	function search(now: boolean) {
		clearTimeout(typing);
		typing = undefined;
		if (inside) onfind(typed === '' ? null : typed);
		else if (now) onsearchnow(fromShown(typed));
		else onsearch(fromShown(typed));
	}

	/** Switches between prefix search and substring search. */
	function switchSearch() {
		inside = !inside;
		if (inside) typed = '';
		else {
			typed = display(prefix).text;
			onfind(null);
		}
	}

	function onkeydown(event: KeyboardEvent) {
		if (event.key === 'ArrowDown') {
			event.preventDefault();
			void table?.focus();
		} else if (event.key === 'Enter') {
			event.preventDefault();
			search(true);
		}
	}

	const prefixReason = $derived(readOnlyReason({ prefix }));
	const readReason = $derived(
		list.permitted ? null : 'You do not have permission to read all keys with this prefix'
	);
	const showsFind = $derived(
		find !== null && (findText !== null || find.stage !== 'done' || find.matches.length > 0)
	);
	const menu = $derived([
		{ label: 'Go to key…', disabledReason: readReason, onselect: () => onask({ kind: 'go_to' }) },
		{
			label: pins.has(prefix) ? 'Unpin this prefix' : 'Pin this prefix',
			disabledReason: prefix.length === 0 ? 'Choose a prefix first' : null,
			onselect: () => pins.toggle(prefix)
		},
		{
			label: 'Undo changes…',
			separator: true,
			disabledReason: prefixReason,
			onselect: () => onask({ kind: 'undo' })
		},
		{ label: 'Export…', disabledReason: readReason, onselect: () => onask({ kind: 'export' }) },
		{
			label: prefix.length === 0 ? 'Delete every key…' : 'Delete all keys with this prefix…',
			danger: true,
			separator: true,
			disabledReason: prefixReason,
			onselect: () => onask({ kind: 'delete_prefix' })
		}
	]);
</script>

<section class="@container flex min-h-0 min-w-0 flex-col overflow-hidden card" aria-label="Keys">
	<div class="flex items-center gap-2 border-b border-line p-2.5">
		{@render children?.()}
		<div class="relative min-w-0 flex-1">
			<Input
				type="search"
				icon={Search}
				bind:value={typed}
				mono
				placeholder={inside ? 'Part of a name' : 'Search keys'}
				aria-label={inside ? 'Part of a key name' : 'Prefix or exact key'}
				autocomplete="off"
				autocapitalize="off"
				spellcheck="false"
				oninput={() => {
					clearTimeout(typing);
					typing = setTimeout(() => search(false), TYPING_MS);
				}}
				{onkeydown}
			/>
			{#if typed === ''}
				<span class="pointer-events-none absolute top-1/2 right-2.5 -translate-y-1/2 max-sm:hidden"
					><Kbd keys="/" /></span
				>
			{/if}
		</div>
		<IconButton
			icon={TextSearch}
			label="Search key names"
			pressed={inside}
			onclick={switchSearch}
		/>
		<Menu label="Key list actions" items={menu} />
	</div>
	{#if find !== null && showsFind}
		<FindResults {find} {openKey} {onopen} />
	{:else if !list.permitted}
		<div class="flex-1 overflow-y-auto">
			<Empty icon={Database} title="You have access to these keys">
				{#each session.readable as keys, at (at)}
					<Button href={dataHref(keys)}
						><span class="max-w-64"><KeyName bytes={'key' in keys ? keys.key : keys.prefix} /></span
						></Button
					>
				{/each}
			</Empty>
		</div>
	{:else if list.error !== null}
		<div class="flex-1 p-3">
			<ErrorBanner error={list.error} what="The keys could not be read">
				{#snippet actions()}<Button size="sm" onclick={() => list.refresh()}>Try again</Button
					>{/snippet}
			</ErrorBanner>
			{#if list.read === 'linearizable' && !isCompacted(list.error)}
				<p class="mt-2 text-xs text-ink-2">
					Local reads work without a leader. Select Local above to read from a single node, whose
					data may be out of date.
				</p>
			{/if}
		</div>
	{:else if list.rows.length === 0 && list.loading}
		<div class="flex-1 space-y-3 p-3">
			{#each [1, 2, 3, 4, 5, 6, 7, 8] as n (n)}<Skeleton class="h-5 w-full" />{/each}
		</div>
	{:else if list.rows.length === 0}
		<div class="flex-1 overflow-y-auto">
			{#if prefix.length === 0 && list.past === null}
				{#await import('$lib/features/first-steps/FirstSteps.svelte') then { default: FirstSteps }}
					<div class="p-3"><FirstSteps /></div>
				{/await}
			{/if}
			<Empty
				icon={Database}
				title={prefix.length === 0 ? 'No keys yet' : `No keys under ${keyLabel(prefix)}`}
			/>
		</div>
	{:else}
		<KeyTable
			bind:this={table}
			bind:seen
			{list}
			{selection}
			{openKey}
			{onopen}
			{onedit}
			ondelete={(entry) => writeReason === null && onask({ kind: 'delete', entry })}
		/>
		{#if list.moreError !== null}
			<div class="border-t border-line p-2">
				<ErrorBanner
					error={list.moreError}
					what="The next page of keys could not be loaded"
					tone="warn"
				>
					{#snippet actions()}<Button size="sm" onclick={() => list.refresh(top())}>Refresh</Button
						>{/snippet}
				</ErrorBanner>
			</div>
		{/if}
	{/if}
	<!-- Below the rows, so that selecting a key does not move them. -->
	{#if selection.size > 0}
		<div class="flex items-center gap-3 border-t border-line bg-accent-soft px-3 py-1.5 text-xs">
			<span class="flex-1" role="status">{plural(selection.size, 'key')} selected</span>
			<Button size="sm" variant="ghost" onclick={() => selection.clear()}>Clear</Button>
			<Button
				size="sm"
				variant="danger"
				icon={Trash2}
				disabledReason={writeReason}
				onclick={() => onask({ kind: 'delete_selection', entries: selection.entries })}
				>Delete</Button
			>
		</div>
	{/if}
	{#if !showsFind && list.permitted}<ListFooter
			{list}
			{seen}
			onstart={toStart}
			onend={toEnd}
			{onrefresh}
		/>{/if}
</section>

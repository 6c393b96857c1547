<script lang="ts">
	// The rows of the key list. Only visible rows are in the DOM; scrolling to either end loads more.
	import { tick } from 'svelte';
	import { MediaQuery } from 'svelte/reactivity';
	import Timer from '@lucide/svelte/icons/timer';
	import type { Entry } from '$lib/api/kv';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { valuePreview } from '$lib/keys/preview';
	import { equal, keyId, type Bytes } from '$lib/keys/range';
	import VirtualList from '$lib/ui/VirtualList.svelte';
	import Splitter from '../Splitter.svelte';
	import { keyShare } from '../widths.svelte';
	import type { KeyList } from './list.svelte';
	import type { Selection } from './selection.svelte';

	type Props = {
		list: KeyList;
		selection: Selection;
		/** The key that is open. */
		openKey: Bytes | null;
		/** The visible range of the loaded rows. */
		seen: { from: number; to: number };
		onopen: (entry: Entry) => void;
		onedit: (entry: Entry) => void;
		ondelete: (entry: Entry) => void;
	};

	let { list, selection, openKey, seen = $bindable(), onopen, onedit, ondelete }: Props = $props();

	const GRID =
		'grid grid-cols-[1rem_minmax(0,1fr)] @xl:grid-cols-[1rem_minmax(0,var(--keys))_minmax(0,var(--values))_4rem_3.5rem] items-center gap-x-3 px-3';
	const coarse = new MediaQuery('pointer: coarse');

	let keyHeader: HTMLElement;
	let valueHeader: HTMLElement;
	let rows = $state<VirtualList<Entry>>();
	/** The focused row is tracked by its key, because its index changes as rows are loaded. */
	let activeKey = $state.raw<Bytes | null>(null);
	const active = $derived(indexOf(activeKey));
	const current = $derived(active === null ? null : (list.rows[active] ?? null));

	function indexOf(key: Bytes | null): number | null {
		const at = key === null ? -1 : list.rows.findIndex((row) => equal(row.key, key));
		return at < 0 ? null : at;
	}

	/** Focuses the row of a key, or else the first visible row. */
	export async function focus(key: Bytes | null = null): Promise<void> {
		await tick();
		await rows?.focusRow(indexOf(key) ?? seen.from);
	}

	/** Moves the focus by a number of rows. */
	export async function move(by: number): Promise<void> {
		await rows?.focusRow(active === null ? seen.from : active + by);
	}

	/** Scrolls to the first or the last loaded row. */
	export async function show(end: 'first' | 'last'): Promise<void> {
		await tick();
		activeKey = null;
		rows?.scrollTo(end === 'first' ? 0 : list.rows.length - 1, end === 'first' ? 'start' : 'end');
	}

	/** Returns the focused row. */
	export function focused(): Entry | null {
		return current;
	}

	export function select(range: boolean): void {
		if (current === null) return;
		if (range) selection.extend(current, list.rows);
		else selection.toggle(current);
	}

	function activate(at: number | null | undefined) {
		activeKey = list.rows[at ?? -1]?.key ?? null;
	}

	function shareAt(x: number): number {
		const { left } = keyHeader.getBoundingClientRect();
		const { right } = valueHeader.getBoundingClientRect();
		return (100 * (x - left)) / (right - left);
	}

	async function toEdge(end: 'first' | 'last') {
		if (end === 'first' && !list.atStart) await list.refresh();
		if (end === 'last' && !list.atEnd) await list.toEnd();
		await show(end);
		await rows?.focusRow(end === 'first' ? 0 : list.rows.length - 1);
	}

	/** Handles the keys of the rows before the list does. */
	function onkeydown(event: KeyboardEvent) {
		if (event.ctrlKey || event.metaKey || event.altKey) return;
		if (event.key === 'Home' || event.key === 'End') {
			event.preventDefault();
			event.stopPropagation();
			void toEdge(event.key === 'Home' ? 'first' : 'last');
		} else if (event.key === 'Delete' && current !== null) {
			event.preventDefault();
			ondelete(current);
		}
	}
</script>

<div
	class={`${GRID} border-b border-line bg-inset/50 py-1.5 text-xs font-medium text-ink-3`}
	style:--keys="{keyShare.value}fr"
	style:--values="{100 - keyShare.value}fr"
>
	<span></span><span bind:this={keyHeader} aria-hidden="true">Key</span><span
		bind:this={valueHeader}
		class="relative @max-xl:hidden"
		><Splitter
			label="Width of the key column"
			width={keyShare}
			widthAt={shareAt}
			class="absolute inset-y-0 -left-3 after:h-full"
		/><span aria-hidden="true">Value</span></span
	><span class="text-right @max-xl:hidden" aria-hidden="true">Size</span><span
		class="text-right @max-xl:hidden"
		aria-hidden="true">Version</span
	>
</div>
<div
	class="min-h-0 flex-1"
	style:--keys="{keyShare.value}fr"
	style:--values="{100 - keyShare.value}fr"
	onkeydowncapture={onkeydown}
>
	<VirtualList
		bind:this={rows}
		bind:active={() => active, activate}
		bind:seen
		items={list.rows}
		rowHeight={coarse.current ? 44 : 40}
		key={(entry) => keyId(entry.key)}
		label="Keys"
		endless
		onEndReached={() => list.more('after')}
		onStartReached={() => list.more('before')}
		{onopen}
	>
		{#snippet row(entry, at)}
			{@const chosen = selection.has(entry)}
			{@const open = openKey !== null && equal(entry.key, openKey)}
			<!-- The surrounding list handles the keyboard. -->
			<!-- svelte-ignore a11y_click_events_have_key_events -->
			<!-- svelte-ignore a11y_no_static_element_interactions -->
			<div
				data-key={display(entry.key).text}
				class={`${GRID} h-full cursor-pointer border-b border-line/70 text-xs ${open ? 'bg-accent-soft/60' : chosen ? 'bg-inset' : 'hover:bg-hover/60'}`}
				onclick={() => {
					activate(at);
					onopen(entry);
				}}
				ondblclick={() => onedit(entry)}
			>
				<input
					type="checkbox"
					class="tick"
					tabindex="-1"
					checked={chosen}
					aria-label={`Select ${display(entry.key).text}`}
					onclick={(event) => {
						event.stopPropagation();
						if (event.shiftKey) selection.extend(entry, list.rows);
						else selection.toggle(entry);
					}}
				/>
				<span class="flex min-w-0 items-center gap-1.5"
					><KeyName
						bytes={entry.key}
						prefix={list.prefix}
						lines={2}
					/>{#if entry.lease ?? entry.expires_at}<Timer
							class="size-3.5 shrink-0 text-ink-3"
							role="img"
							aria-label="expires"
						/>{/if}</span
				>
				<span class="truncate num whitespace-pre text-ink-2 @max-xl:hidden"
					>{valuePreview(entry)}</span
				>
				<span class="text-right num text-ink-2 @max-xl:hidden">{bytes(entry.size)}</span>
				<span class="text-right num text-ink-2 @max-xl:hidden"
					><span class="sr-only">version </span>{count(entry.version)}</span
				>
			</div>
		{/snippet}
	</VirtualList>
</div>

<script lang="ts">
	import { untrack } from 'svelte';
	import ArrowDown from '@lucide/svelte/icons/arrow-down';
	import Database from '@lucide/svelte/icons/database';
	import Pause from '@lucide/svelte/icons/pause';
	import Play from '@lucide/svelte/icons/play';
	import Radio from '@lucide/svelte/icons/radio';
	import Search from '@lucide/svelte/icons/search';
	import { goto } from '$app/navigation';
	import { page } from '$app/state';
	import { count, plural, rate } from '$lib/format/count';
	import { COUNT } from '$lib/format/exact';
	import { display, fromShown, visibleName } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { dataHref, parseViewState, watchHref } from '$lib/keys/url';
	import type { Keys } from '$lib/state/permissions';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Input from '$lib/ui/Input.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import VirtualList from '$lib/ui/VirtualList.svelte';
	import ChangeRow from './ChangeRow.svelte';
	import { Feed, type FeedRow } from './feed.svelte';
	import FeedStatus from './FeedStatus.svelte';
	import { ROWS_MAX } from './rows';

	const ROW_PX = 36;

	const view = $derived(parseViewState(page.url.search));
	const keys = $derived(view.key === null ? { prefix: view.prefix } : { key: view.key });
	const name = $derived(display(view.key ?? view.prefix).text);
	/** Unlike `keys`, this changes only when other keys are watched. */
	const keysId = $derived(watchHref(keys));
	/** The first revision to show, from the URL. */
	const from = $derived.by(() => {
		const found = Number(page.url.searchParams.get('from') ?? Number.NaN);
		return Number.isSafeInteger(found) && found > 0 ? found : null;
	});

	let feed = $state.raw(new Feed({ prefix: new Uint8Array() }, null));
	let typedName = $state('');
	let typedFrom = $state('');
	let filter = $state('');
	let list = $state<VirtualList<FeedRow>>();
	let following = $state(true);

	$effect(() => {
		void keysId;
		const begin = from;
		const fresh = untrack(() => new Feed(keys, begin));
		feed = fresh;
		untrack(() => {
			typedName = name;
			typedFrom = begin === null ? '' : String(begin);
		});
		return fresh.start();
	});

	const needle = $derived(filter.toLowerCase());
	const shows = (key: Uint8Array) =>
		[display(key).text, visibleName(key)].some((name) => name.toLowerCase().includes(needle));
	const rows = $derived(
		needle === '' ? feed.rows : feed.rows.filter((row) => row.kind === 'gap' || shows(row.key))
	);

	const fromError = $derived(
		typedFrom.trim() === '' || COUNT.parse(typedFrom) ? null : 'Enter a revision from 1, or nothing'
	);

	/** A watch of a mistyped prefix would just stay silent. */
	const nameError = $derived.by(() => {
		if (typedName === name) return null;
		if (/\*$|\/\*\//.test(typedName)) return 'This is not a pattern: remove the *, or write \\x2a';
		return /\s$/.test(typedName) ? 'Remove the space at the end, or write \\x20' : null;
	});
	const formError = $derived(nameError ?? fromError);

	function typedKeys(): Keys {
		const typed = fromShown(typedName);
		return view.key === null ? { prefix: typed } : { key: typed };
	}

	function submit() {
		const href = watchHref(typedKeys());
		const begin = COUNT.parse(typedFrom);
		const query = begin === null ? '' : `${href.includes('?') ? '&' : '?'}from=${begin}`;
		void goto(`${href}${query}`, { keepFocus: true, noScroll: true });
	}

	function pause() {
		feed.paused = !feed.paused;
	}

	shortcut('p', 'Pause or resume', pause);
</script>

<div class="flex flex-col gap-4 lg:h-[calc(100dvh-3.25rem-var(--banners))] lg:min-h-[30rem]">
	<PageHeader title="Watch">
		{#snippet sub()}
			{#if view.key !== null}
				Changes to <KeyName bytes={view.key} wrap />, as they happen
			{:else if view.prefix.length === 0}
				Changes to all keys, as they happen
			{:else}
				Changes under <KeyName bytes={view.prefix} wrap />, as they happen
			{/if}
		{/snippet}
		{#snippet actions()}
			<Button icon={Database} href={dataHref(keys)}>Keys</Button>
			<Button
				variant={feed.paused ? 'primary' : 'secondary'}
				icon={feed.paused ? Play : Pause}
				onclick={pause}>{feed.paused ? 'Resume' : 'Pause'}</Button
			>
		{/snippet}
	</PageHeader>
	<section
		class="flex h-[70dvh] min-h-0 flex-col overflow-hidden card lg:h-auto lg:flex-1"
		aria-label="Changes"
	>
		<form
			class="flex flex-wrap items-end gap-2 border-b border-line p-2.5"
			onsubmit={(event) => {
				event.preventDefault();
				if (formError === null) submit();
			}}
		>
			<label class="min-w-40 flex-1 text-xs text-ink-3"
				>{view.key === null ? 'Prefix' : 'Key'}
				<Input
					bind:value={typedName}
					mono
					placeholder="All keys"
					aria-invalid={nameError !== null}
					autocomplete="off"
					autocapitalize="off"
					spellcheck="false"
				/>
			</label>
			<label class="w-36 text-xs text-ink-3"
				>From revision
				<Input
					bind:value={typedFrom}
					mono
					inputmode="numeric"
					placeholder="Now"
					aria-invalid={fromError !== null}
					autocomplete="off"
				/>
			</label>
			<Button type="submit" disabledReason={formError}>Watch</Button>
			<label class="min-w-40 flex-1 text-xs text-ink-3"
				>Filter by key
				<Input
					type="search"
					icon={Search}
					bind:value={filter}
					mono
					placeholder="Part of a key name"
					autocomplete="off"
					spellcheck="false"
				/>
			</label>
			{#if formError}<p class="w-full text-xs text-crit" role="alert">{formError}.</p>{/if}
		</form>
		{#if feed.state.phase === 'ended'}
			<div class="border-b border-line p-3">
				<ErrorBanner error={feed.state.error} what="The watch failed">
					{#snippet actions()}
						<Button size="sm" onclick={() => feed.restart()}>Watch from the latest revision</Button>
					{/snippet}
				</ErrorBanner>
			</div>
		{/if}
		<div class="relative min-h-0 flex-1">
			{#if rows.length === 0}
				<Empty
					icon={Radio}
					title={filter === '' ? 'No changes yet' : 'No matching rows'}
					text={filter === ''
						? 'Changes appear here as soon as they are committed.'
						: 'New matching changes appear here.'}
				/>
			{:else}
				<VirtualList
					bind:this={list}
					bind:following
					items={rows}
					rowHeight={ROW_PX}
					key={(row) => row.id}
					label="Changes, newest last"
					tail
					onopen={(row) => row.kind !== 'gap' && goto(dataHref({ key: row.key }))}
				>
					{#snippet row(item)}<ChangeRow row={item} />{/snippet}
				</VirtualList>
				{#if !following}
					<div class="pointer-events-none absolute inset-x-0 bottom-3 flex justify-center">
						<Button
							class="pointer-events-auto shadow-overlay"
							size="sm"
							icon={ArrowDown}
							onclick={() => {
								list?.scrollTo(rows.length - 1, 'end');
								following = true;
							}}>Newest</Button
						>
					</div>
				{/if}
			{/if}
		</div>
		<footer
			class="flex flex-wrap items-center gap-x-4 gap-y-1 border-t border-line px-3 py-2 text-xs text-ink-3"
		>
			<FeedStatus {feed} />
			<span data-testid="rows">
				{#if filter !== ''}
					<span class="num text-ink">{count(rows.length)}</span> of
				{/if}
				<span class="num text-ink">{count(feed.rows.length)}</span>
				{feed.rows.length === 1 ? 'row' : 'rows'}</span
			>
			<span title="Over the last 10 s"
				><span class="num text-ink">{rate(feed.rate)}</span> changes/s</span
			>
			{#if feed.dropped > 0}
				<span class="text-warn" role="status"
					>{plural(feed.dropped, 'older row')} dropped. Only the latest {count(ROWS_MAX)} are kept</span
				>
			{/if}
			{#if feed.progress !== null}
				<span class="ml-auto"
					>Synced to revision <span class="num text-ink">{count(feed.progress)}</span></span
				>
			{/if}
			<Button size="sm" variant="ghost" onclick={() => feed.clear()}>Clear</Button>
		</footer>
	</section>
</div>

<script lang="ts">
	import { onMount, untrack } from 'svelte';
	import { MediaQuery } from 'svelte/reactivity';
	import Clock from '@lucide/svelte/icons/history';
	import FolderTree from '@lucide/svelte/icons/folder-tree';
	import Plus from '@lucide/svelte/icons/plus';
	import Radio from '@lucide/svelte/icons/radio';
	import Upload from '@lucide/svelte/icons/upload';
	import { goto } from '$app/navigation';
	import { page } from '$app/state';
	import { history, type Consistency, type Entry } from '$lib/api/kv';
	import { count } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { dataHref, parseViewState, watchHref, type ViewState } from '$lib/keys/url';
	import { prefs } from '$lib/state/prefs.svelte';
	import { ALL_KEYS, session } from '$lib/state/session.svelte';
	import { shortcut } from '$lib/state/shortcuts.svelte';
	import Button from '$lib/ui/Button.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import PageHeader from '$lib/ui/PageHeader.svelte';
	import Segmented from '$lib/ui/Segmented.svelte';
	import Sheet from '$lib/ui/Sheet.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { OpenKey } from './editor/detail.svelte';
	import { Draft } from './editor/draft.svelte';
	import { drafts, NEW_KEY } from './editor/drafts';
	import KeyTitle from './editor/KeyTitle.svelte';
	import type { Saved } from './editor/saver.svelte';
	import PastBanner from './history/PastBanner.svelte';
	import type { DialogRequest } from './list/dialog-request';
	import { Find } from './list/find.svelte';
	import KeysCard from './list/KeysCard.svelte';
	import { KeyList } from './list/list.svelte';
	import ListStatus from './list/ListStatus.svelte';
	import PrefixTreeView from './list/PrefixTree.svelte';
	import { Selection } from './list/selection.svelte';
	import { PrefixTree } from './list/tree.svelte';
	import Splitter from './Splitter.svelte';
	import { listWidth, treeWidth } from './widths.svelte';

	/** Time between two checks for a newer revision. */
	const CHECK_EVERY_MS = 5_000;
	const READS = [
		{ value: 'linearizable' as const, label: 'Linearizable' },
		{ value: 'local' as const, label: 'Local' }
	];

	const list = new KeyList();
	const tree = new PrefixTree();
	const selection = new Selection();
	/** Whether the window is wide enough for the tree, and for the open key, beside the list. */
	const treeFits = new MediaQuery('min-width: 80rem');
	const detailFits = new MediaQuery('min-width: 64rem');
	/** In a narrower window, the tree is hidden to make room for the open key. */
	const bothFit = new MediaQuery('min-width: 112rem');

	let keys = $state<KeysCard>();
	let treeOpen = $state(false);
	let request = $state.raw<DialogRequest>(null);
	let dialogs = $state.raw<Promise<typeof import('./DataDialogs.svelte')> | null>(null);
	let openKey = $state.raw<OpenKey | null>(null);
	let find = $state.raw<Find | null>(null);
	/** Counts the refreshes, each of which repeats the search of key names. */
	let refreshes = $state(0);
	/** A response that arrives after the user has left the page must not bring them back. */
	let isLeft = false;

	// The page's state comes from the URL. Effects depend on ids, since each change of the URL parses the bytes
	// again into new arrays.
	const view = $derived(parseViewState(page.url.search));
	const read: Consistency = $derived(view.read ?? prefs.readConsistency);
	const prefixId = $derived(keyId(view.prefix));
	const openId = $derived(view.key === null ? null : keyId(view.key));
	const draft = $derived(openId === null ? null : (drafts.get(openId) ?? null));
	const past = $derived(view.at);
	const findText = $derived(view.find);
	const writeReason = $derived(readOnlyReason());
	const showsTree = $derived(openKey === null ? treeFits.current : bothFit.current);
	/** The columns of the panes and their splitters. The last pane takes the remaining width. */
	const columns = $derived.by(() => {
		const widths = [...(showsTree ? [treeWidth] : []), ...(openKey === null ? [] : [listWidth])];
		const panes = widths.map(({ range, value }) => `minmax(${range.min}px, ${value}px) auto`);
		return [...panes, 'minmax(28rem, 1fr)'].join(' ');
	});
	/** Whether no key has the prefix. Then its last part is searched for inside the names. */
	const missed = $derived(
		keyId(list.prefix) === prefixId &&
			!list.loading &&
			list.error === null &&
			list.rows.length === 0
	);
	/** What Watch opens: the listed keys, or else the first ones that the user may read. */
	const watched = $derived.by(() => {
		const [prefix] = session.readableIn(view.prefix);
		if (prefix !== undefined) return { prefix };
		return session.readable[0] ?? { prefix: view.prefix };
	});

	function go(change: Partial<ViewState>, replaceState = false): Promise<void> {
		const href = dataHref({ ...view, ...change });
		return goto(href, { keepFocus: true, noScroll: true, replaceState });
	}

	// A user who may read only one prefix starts there.
	$effect(() => {
		const [only, ...others] = session.readable;
		if (page.url.search !== '' || only === undefined || others.length > 0) return;
		if (!session.may('read', ALL_KEYS)) untrack(() => void go(only, true));
	});
	$effect(() => {
		void prefixId;
		const [now, revision] = [read, past];
		untrack(() => {
			selection.clear();
			void list.open(view.prefix, now, null, revision).then(() => keys?.show('first'));
		});
	});
	$effect(() => {
		void [prefixId, refreshes];
		const [text, now, revision, guess] = [findText, read, past, findText === null && missed];
		const started = untrack(() => search(text, guess));
		find = started;
		void started?.run(now, revision ?? undefined);
		return () => started?.cancel();
	});
	$effect(() => {
		const [now, revision] = [read, past];
		untrack(() => void tree.refresh(now, revision));
	});
	$effect(() => {
		void openId;
		const [now, revision] = [read, past];
		const opened = untrack(() => view.key && new OpenKey(view.key, now, revision));
		openKey = opened;
		void opened?.load();
		return () => opened?.close();
	});
	$effect(() => {
		if (request !== null) dialogs ??= import('./DataDialogs.svelte');
	});
	onMount(() => {
		const timer = setInterval(() => {
			if (document.visibilityState === 'visible') void list.checkRevision();
		}, CHECK_EVERY_MS);
		return () => {
			isLeft = true;
			clearInterval(timer);
			list.close();
		};
	});

	function search(text: string | null, guess: boolean): Find | null {
		const end = guess ? view.prefix.lastIndexOf(0x2f) + 1 : view.prefix.length;
		const wanted = guess ? display(view.prefix.subarray(end)).text : text;
		return wanted ? new Find(session.readableIn(view.prefix.subarray(0, end)), wanted) : null;
	}

	function switchRead(now: Consistency) {
		prefs.readConsistency = now;
		void go({ read: now }, true);
	}

	function choosePrefix(prefix: Bytes) {
		treeOpen = false;
		void go({ prefix, key: null, find: null });
	}

	/** Whether the history has a version of `key`. The list reports a failure to read. */
	async function hasVersions(key: Bytes): Promise<boolean> {
		if (key.length === 0 || !session.may('read', { key })) return false;

		const found = await history(key, { limit: 1, consistency: read }).catch(() => null);
		return found !== null && found.versions.length > 0;
	}

	/** Searches immediately, and opens the key if the text is an exact key, even a deleted one. */
	async function searchNow(prefix: Bytes) {
		await list.open(prefix, read);
		// Among the keys with a prefix, the prefix itself sorts first.
		const first = list.rows[0];
		const exact = first !== undefined && keyId(first.key) === keyId(prefix);
		const isKey = exact || (await hasVersions(prefix));
		await go({ prefix, key: isKey ? prefix : null }, true);
	}

	async function refresh() {
		if (isLeft) return;
		refreshes += 1;
		await Promise.all([list.refresh(keys?.top() ?? null), tree.refresh(read)]);
	}

	async function edit() {
		const target = openKey;
		if (target === null || readOnlyReason({ key: target.key }) || draft !== null) return;
		// The shortcut may be pressed while the key is still loading.
		await target.loaded;
		const value = await target.loadRest();
		if (value === null || target.opened === null || openKey !== target) return;
		drafts.set(keyId(target.key), Draft.of(target.key, target.opened.entry, value));
	}

	async function openAndEdit(entry: Entry) {
		if (writeReason !== null) return;
		if (openId !== keyId(entry.key)) {
			await go({ key: entry.key });
		}
		await edit();
	}

	async function saved(written: Draft, { key, revision }: Saved) {
		const id = keyId(key);
		const isNew = drafts.get(id) !== written && written.wasNew;
		if (drafts.get(NEW_KEY) === written) drafts.delete(NEW_KEY);

		// What was typed during the save stays in the editor.
		if (written.changed && isNew) drafts.set(id, written);
		if (!written.changed && drafts.get(id) === written) drafts.delete(id);

		const later = drafts.get(id) === written ? '. Your later changes are not saved yet.' : '';
		toasts.add({
			tone: 'ok',
			title: `Saved ${keyLabel(key)}`,
			text: `Revision ${count(revision)}${later}`
		});
		if (isLeft) return;

		if (openId === id) void openKey?.load();
		else if (isNew) void go({ key });
		await refresh();
		await backTo(key);
	}

	async function discard() {
		if (openId !== null) drafts.delete(openId);
		await openKey?.load();
		await backTo(view.key);
	}

	/** Moves the focus to the list if it was lost with the closed editor. */
	async function backTo(key: Bytes | null) {
		if (detailFits.current && document.activeElement === document.body) await keys?.focus(key);
	}

	async function deleted(key: Bytes) {
		drafts.delete(keyId(key));
		if (isLeft) return;
		if (openId === keyId(key)) await go({ key: null });
		await refresh();
		await keys?.focus(null);
	}

	async function close() {
		const back = view.key;
		await go({ key: null });
		await keys?.focus(back);
	}

	function restored() {
		if (isLeft) return;
		void openKey?.load();
		void refresh();
	}

	session.onRenewal(restored);

	shortcut('j', 'Next key', () => void keys?.move(1));
	shortcut('k', 'Previous key', () => void keys?.move(-1));
	shortcut('x', 'Select key', () => keys?.select(false));
	shortcut('Shift+x', 'Extend selection', () => keys?.select(true));
	shortcut('n', 'New key', () => {
		if (writeReason === null) request = { kind: 'new', start: view.prefix };
	});
	shortcut('r', 'Refresh', () => void refresh());
	shortcut('e', 'Edit key', () => {
		const focused = keys?.focused() ?? null;
		void (focused === null ? edit() : openAndEdit(focused));
	});
	shortcut('Escape', 'Close key or clear selection', () => {
		if (selection.size > 0) selection.clear();
		else if (openKey !== null && draft === null) void close();
	});
</script>

{#snippet detail(open: OpenKey, bare: boolean)}
	{#await import('./editor/Detail.svelte') then { default: Detail }}
		<Detail
			{open}
			{draft}
			{bare}
			history={view.history}
			onhistory={(shown) => void go({ history: shown }, true)}
			onclose={close}
			onedit={edit}
			onsaved={saved}
			ondiscard={discard}
			onchanged={restored}
			ondelete={() => {
				if (open.entry !== null) request = { kind: 'delete', entry: open.entry };
			}}
			oncreate={() => (request = { kind: 'new', start: open.key })}
		/>
	{:catch error}
		<div class="p-3"><ErrorBanner {error} what="The key could not be displayed" /></div>
	{/await}
{/snippet}

{#snippet prefixes(bare: boolean)}
	<PrefixTreeView {tree} {bare} prefix={view.prefix} onchoose={choosePrefix} />
{/snippet}

<div
	data-full-width
	class="flex h-[calc(100dvh-9rem-var(--banners))] min-h-[38rem] flex-col gap-4 lg:h-[calc(100dvh-3.25rem-var(--banners))] lg:min-h-[30rem]"
>
	<PageHeader title="Data">
		{#snippet sub()}<ListStatus {list} />{/snippet}
		{#snippet actions()}
			<Segmented label="Read consistency" options={READS} bind:value={() => read, switchRead} />
			<Button icon={Clock} onclick={() => (request = { kind: 'time' })}>Time travel</Button>
			<Button icon={Radio} href={watchHref(watched)}>Watch</Button>
			<Button
				icon={Upload}
				disabledReason={writeReason}
				onclick={() => (request = { kind: 'import' })}>Import</Button
			>
			<Button
				variant="primary"
				icon={Plus}
				disabledReason={writeReason}
				onclick={() => (request = { kind: 'new', start: view.prefix })}>New key</Button
			>
		{/snippet}
	</PageHeader>
	{#if past !== null}
		<PastBanner
			prefix={view.prefix}
			revision={past}
			onchanges={() => (request = { kind: 'changes', since: past })}
			onnow={() => void go({ at: null })}
		/>
	{/if}
	<div class="grid min-h-0 flex-1 lg:grid-cols-(--panes)" style:--panes={columns}>
		{#if showsTree}
			<section class="flex min-h-0 flex-col card p-2" aria-label="Key prefixes">
				{@render prefixes(false)}
			</section>
			<Splitter label="Width of the prefix tree" width={treeWidth} />
		{/if}
		<KeysCard
			bind:this={keys}
			{list}
			{selection}
			prefix={view.prefix}
			openKey={view.key}
			{writeReason}
			onask={(what) => (request = what)}
			{find}
			{findText}
			onfind={(text) => void go({ find: text, key: null }, true)}
			onsearch={(prefix) => go({ prefix, key: null, find: null }, true)}
			onsearchnow={searchNow}
			onopen={(entry) => go({ key: entry.key })}
			onedit={openAndEdit}
			onrefresh={refresh}
		>
			{#if !showsTree}
				<IconButton icon={FolderTree} label="Prefixes" onclick={() => (treeOpen = true)} />
			{/if}
		</KeysCard>
		{#if openKey !== null && detailFits.current}
			<Splitter label="Width of the key list" width={listWidth} />
			<section class="min-h-0 overflow-hidden card" aria-label="Key details">
				{#key openKey}{@render detail(openKey, false)}{/key}
			</section>
		{/if}
	</div>
	{#if !showsTree}
		<Sheet bind:open={treeOpen} title="Prefixes">
			<div class="flex h-full min-h-0 flex-col">{@render prefixes(true)}</div>
		</Sheet>
	{/if}
	{#if openKey !== null && !detailFits.current}
		<!-- The sheet also closes when the window grows. Then the key stays open, beside the list. -->
		<Sheet open wide title={keyLabel(openKey.key)} onclose={() => detailFits.current || close()}>
			{#snippet heading()}{#if openKey}<KeyTitle key={openKey.key} />{/if}{/snippet}
			{#key openKey}{@render detail(openKey, true)}{/key}
		</Sheet>
	{/if}
	<!-- Loaded with the first request, and kept. -->
	{#if dialogs !== null}
		{#await dialogs then { default: DataDialogs }}
			<DataDialogs
				bind:request
				prefix={view.prefix}
				{read}
				onpast={(revision) => void go({ at: revision })}
				onsaved={saved}
				onshow={(key) => go({ key })}
				ondeleted={deleted}
				onrestored={restored}
				onchanged={() => {
					selection.clear();
					restored();
				}}
				ongo={(key) => keys?.jump(key)}
			/>
		{:catch error}
			<ErrorBanner {error} what="The dialog could not be loaded" />
		{/await}
	{/if}
</div>

<script lang="ts">
	// The live log of a node, starting with its last lines. The launcher filters and searches it.
	import ArrowDown from '@lucide/svelte/icons/arrow-down';
	import ArrowDownToLine from '@lucide/svelte/icons/arrow-down-to-line';
	import DownloadIcon from '@lucide/svelte/icons/download';
	import ScrollText from '@lucide/svelte/icons/scroll-text';
	import Search from '@lucide/svelte/icons/search';
	import WrapText from '@lucide/svelte/icons/wrap-text';
	import { goto } from '$app/navigation';
	import { page } from '$app/state';
	import { logFile, type LogLevel, type LogQuery } from '$lib/api/logs';
	import { count, plural } from '$lib/format/count';
	import { dateTime } from '$lib/format/time';
	import { live } from '$lib/live/cluster.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Banner from '$lib/ui/Banner.svelte';
	import Card from '$lib/ui/Card.svelte';
	import { Download } from '$lib/ui/download';
	import Empty from '$lib/ui/Empty.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Select from '$lib/ui/Select.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import { LINES_MAX } from './kept-lines';
	import LogList from './LogList.svelte';
	import LogRow from './LogRow.svelte';
	import ProcessEnd from './ProcessEnd.svelte';
	import { Tail } from './tail.svelte';

	let { id, since, until }: { id: string } & Pick<LogQuery, 'since' | 'until'> = $props();

	const ALL = '';
	const levels = [
		{ value: ALL, label: 'All levels' },
		{ value: 'debug', label: 'Debug and above' },
		{ value: 'info', label: 'Info and above' },
		{ value: 'warn', label: 'Warnings and errors' },
		{ value: 'error', label: 'Errors' }
	];

	const params = $derived(page.url.searchParams);
	const level = $derived(levels.find(({ value }) => value === params.get('level'))?.value ?? ALL);
	const q = $derived(params.get('q') ?? '');
	const query = $derived({
		level: level === ALL ? undefined : (level as LogLevel),
		q: q === '' ? undefined : q,
		since,
		until
	});

	const tail = new Tail();
	$effect(() => tail.follow(id, query));

	let follow = $state(true);
	/** On by default on phones, where unwrapped lines show only their start. */
	let wrap = $state(matchMedia('(max-width: 40rem)').matches);
	const newest = $derived(tail.entries.at(-1)?.id ?? 0);
	/** The newest line when following was turned off. */
	let seen = $state(0);
	$effect(() => {
		if (follow) seen = newest;
	});
	const unseen = $derived(follow ? 0 : newest - seen);

	function setQuery(change: Record<string, string>) {
		const period = { since: String(since ?? ''), until: String(until ?? '') };
		const params = Object.entries({ level, q, ...period, ...change }).filter(
			([, value]) => value !== ''
		);
		const next = new URLSearchParams(params);
		follow = true;
		const address = next.size > 0 ? `?${next}` : page.url.pathname;
		void goto(address, { replaceState: true, keepFocus: true, noScroll: true });
	}

	// The search starts when typing pauses.
	let typed: ReturnType<typeof setTimeout> | undefined;
	function search(text: string) {
		clearTimeout(typed);
		typed = setTimeout(() => setQuery({ q: text }), 250);
	}
	$effect(() => () => clearTimeout(typed));

	const download = new Download();
	const node = $derived(live.node(id));
	const on = 'border-accent-line! bg-accent-soft! text-accent!';
</script>

<div class="space-y-4">
	{#if node}<ProcessEnd {node} />{/if}
	{#if tail.error}
		<Banner tone="warn" title="The log stream is disconnected" role="status" inline>
			{tail.error.reason?.message ?? 'The connection was closed.'}
			{tail.error.retryAt === null ? '' : 'Reconnecting automatically.'}
		</Banner>
	{/if}

	{#if since !== undefined}
		<Banner
			tone="info"
			inline
			title="From {dateTime(since)}{until === undefined ? '' : ` to ${dateTime(until)}`}"
		>
			{#snippet actions()}
				<Button size="sm" onclick={() => setQuery({ since: '', until: '' })}
					>Show the latest lines</Button
				>
			{/snippet}
		</Banner>
	{/if}

	<Card flush>
		<div class="flex flex-wrap items-center gap-2 border-b border-line p-3">
			<Button
				icon={ArrowDownToLine}
				aria-pressed={follow}
				class={follow ? on : ''}
				onclick={() => (follow = !follow)}>Follow</Button
			>
			<Select
				label="Level"
				options={levels}
				value={level}
				onchange={(event) => setQuery({ level: event.currentTarget.value })}
			/>
			<Input
				type="search"
				icon={Search}
				placeholder="Search log"
				aria-label="Search log"
				aria-keyshortcuts="/"
				value={q}
				oninput={(event) => search(event.currentTarget.value)}
				class="min-w-40 flex-1 sm:max-w-80"
			/>
			<div class="ml-auto flex gap-2">
				<Button
					icon={WrapText}
					aria-pressed={wrap}
					class={wrap ? on : ''}
					onclick={() => (wrap = !wrap)}>Wrap</Button
				>
				<Button
					icon={DownloadIcon}
					busy={download.busy}
					onclick={() => download.start('The log', `${id}.log`, () => logFile(id, query))}
					>Download</Button
				>
			</div>
		</div>
		<div
			class="relative h-[max(20rem,calc(100dvh-26rem-var(--banners)))] lg:h-[max(20rem,calc(100dvh-19.5rem-var(--banners)))]"
		>
			{#if tail.entries.length > 0}
				<LogList entries={tail.entries} {wrap} bind:follow label="Log of {id}">
					{#snippet row(entry)}<LogRow {entry} {wrap} search={q} />{/snippet}
				</LogList>
			{:else if tail.open}
				<Empty
					icon={ScrollText}
					title={level !== ALL || q !== '' ? 'No matching lines' : 'No lines yet'}
					text="New lines will appear here."
				/>
			{:else if !tail.error}
				<div class="space-y-2 p-4" aria-busy="true">
					{#each ['w-3/5', 'w-4/5', 'w-2/5', 'w-3/4', 'w-1/2'] as width (width)}
						<Skeleton class="h-4 {width}" />
					{/each}
				</div>
			{/if}
			{#if unseen > 0}
				<div class="absolute inset-x-0 bottom-3 grid place-items-center">
					<Button
						variant="primary"
						size="sm"
						icon={ArrowDown}
						class="rounded-full"
						onclick={() => (follow = true)}>{plural(unseen, 'new line')}</Button
					>
				</div>
			{/if}
		</div>
		<p class="border-t border-line px-4 py-2 text-xs text-ink-3">
			{plural(tail.entries.length, 'line')}{tail.entries.length >= LINES_MAX
				? `, only the newest ${count(LINES_MAX)} are shown`
				: ''}
		</p>
	</Card>
</div>

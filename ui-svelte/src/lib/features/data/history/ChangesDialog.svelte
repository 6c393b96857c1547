<script lang="ts">
	// What has changed under a prefix since a moment in the past: author, time, diff and undo.
	import { getKey } from '$lib/api/kv';
	import { timeOf } from '$lib/api/revisions';
	import { count, plural } from '$lib/format/count';
	import { moment } from '$lib/format/time';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { undoReason } from '$lib/keys/read-only';
	import { keyLabel } from '$lib/keys/shorten';
	import { clock } from '$lib/live/clock.svelte';
	import type { Keys } from '$lib/state/permissions';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Diff, { type Named } from '../value/Diff.svelte';
	import {
		ChangesSince,
		CHANGES_MAX,
		type ChangedKey,
		type VersionRef
	} from './changes-since.svelte';
	import type { Span } from './undo';
	import UndoDialog from './UndoDialog.svelte';

	type Props = {
		prefix: Bytes;
		/** The revision to compare with. */
		since: number;
		/** The last revision to include. Default: the latest. */
		until?: number;
		/** Called after an undo. */
		onchanged: () => void;
		onclose: () => void;
	};

	let { prefix, since, until = Infinity, onchanged, onclose }: Props = $props();

	let open = $state(true);

	const SHOWN = 200;
	const EMPTY = new Uint8Array();

	let found = $state.raw<ChangesSince | null>(null);
	let reads = $state(0);
	let from = $state<number | null>(null);
	let compared = $state.raw<{ row: ChangedKey; before: Named; after: Named } | null>(null);
	let error = $state.raw<unknown>(null);
	/** The changes whose undo is being planned. */
	let undoing = $state.raw<{ keys: Keys; spans: Span[] } | null>(null);

	$effect(() => {
		void reads;
		compared = null;
		const fresh = new ChangesSince(prefix, since, until);
		found = fresh;
		void timeOf(since).then((time) => (from = time));
		return fresh.start();
	});

	const rows = $derived(found?.rows ?? []);

	function what({ before, after, changes }: ChangedKey): string {
		if (before === null) return after === null ? 'Created and deleted' : 'Created';
		if (after === null) return 'Deleted';
		return changes === 1 ? 'Modified' : `Modified ${count(changes)} times`;
	}

	async function valueAt(key: Bytes, version: VersionRef | null): Promise<Bytes> {
		if (version === null) return EMPTY;
		return (await getKey(key, { revision: version.revision }))?.entry.value ?? EMPTY;
	}

	async function compare(row: ChangedKey) {
		error = null;
		try {
			const values = [valueAt(row.key, row.before), valueAt(row.key, row.after)] as const;
			const [before, after] = await Promise.all(values);
			compared = {
				row,
				before: { name: 'the old value', value: before },
				after: { name: 'the new value', value: after }
			};
		} catch (reason) {
			error = reason;
		}
	}

	function undone() {
		reads += 1;
		onchanged();
	}
</script>

<Dialog
	bind:open
	size="xl"
	{onclose}
	title={prefix.length === 0 ? 'Changes to all keys' : `Changes under ${keyLabel(prefix)}`}
	description={`Since ${from === null ? '' : `${moment(from, clock.now)}, `}revision ${count(since)}${Number.isFinite(until) ? `, up to revision ${count(until)}` : ''}`}
>
	{#if error !== null}
		<div class="mb-3"><ErrorBanner {error} what="The key could not be read" tone="warn" /></div>
	{/if}
	{#if compared !== null}
		<div class="mb-3 flex items-center gap-3">
			<Button size="sm" onclick={() => (compared = null)}>Back to the list</Button>
			<h3 class="min-w-0 font-medium"><KeyName bytes={compared.row.key} wrap /></h3>
		</div>
		<Diff before={compared.before} after={compared.after} columns />
	{:else if found === null || found.stage === 'reading'}
		<p role="status">Loading changes…</p>
	{:else if found.stage === 'failed'}
		<ErrorBanner error={found.error} what="The changes could not be read">
			{#snippet actions()}<Button size="sm" onclick={() => (reads += 1)}>Try again</Button
				>{/snippet}
		</ErrorBanner>
	{:else if rows.length === 0 && found.gaps.length === 0}
		<p role="status">Nothing has changed.</p>
	{:else}
		{#each found.gaps as gap (gap.first)}
			<div class="mb-3">
				<Banner tone="warn" role="alert" inline title="Some changes are not listed">
					The changes of {gap.first === gap.last
						? `revision ${count(gap.first)}`
						: `revisions ${count(gap.first)} to ${count(gap.last)}`}
					were compacted, or are too large to list here. The preview of an undo may still show them.
					{#snippet actions()}
						<Button size="sm" onclick={() => (undoing = { keys: { prefix }, spans: [gap] })}
							>Undo…</Button
						>
					{/snippet}
				</Banner>
			</div>
		{/each}
		<p role="status" class="mb-2 text-ink-2">
			{plural(rows.length, found.gaps.length === 0 ? 'key' : 'other key')} changed.
			{#if found.stage === 'too_many'}
				<span class="text-warn"
					>Only the first {count(CHANGES_MAX)} changes were loaded. Choose a more specific prefix to see
					the rest.</span
				>
			{/if}
		</p>
		<ul class="divide-y divide-line border-y border-line" aria-label="Changed keys">
			{#each rows.slice(0, SHOWN) as row (keyId(row.key))}
				<li class="flex flex-wrap items-center gap-x-3 py-1.5 text-xs">
					<span class="min-w-0 basis-full lg:flex-1"
						><KeyName bytes={row.key} {prefix} lines={2} /></span
					>
					<span class="min-w-0 flex-1 text-ink-2 lg:w-80 lg:flex-none">
						<span class="font-medium {row.after === null ? 'text-crit' : 'text-ink'}"
							>{what(row)}</span
						>
						<span class="num"
							>{row.time === null
								? `revision ${count(row.last)}`
								: moment(row.time, clock.now)}</span
						>
						{#if row.users.length > 0}by {row.users.join(', ')}{/if}
					</span>
					<span class="flex gap-1">
						<Button size="sm" variant="ghost" onclick={() => void compare(row)}>Compare</Button>
						<Button
							size="sm"
							disabledReason={undoReason({ key: row.key })}
							onclick={() => (undoing = { keys: { key: row.key }, spans: [row] })}>Undo…</Button
						>
					</span>
				</li>
			{/each}
		</ul>
		{#if rows.length > SHOWN}
			<p class="mt-2 text-xs text-ink-3">… and {count(rows.length - SHOWN)} more.</p>
		{/if}
	{/if}
</Dialog>
{#each undoing === null ? [] : [undoing] as asked (asked)}
	<UndoDialog {...asked} ondone={undone} onclose={() => (undoing = null)} />
{/each}

<script lang="ts">
	// What has changed under a prefix since a moment in the past: author, time, diff and restore.
	import { getKey } from '$lib/api/kv';
	import { timeOf } from '$lib/api/revisions';
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import { moment } from '$lib/format/time';
	import { keyId, type Bytes } from '$lib/keys/range';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Diff, { type Named } from '../value/Diff.svelte';
	import { ChangesSince, CHANGES_MAX, type ChangedKey } from './changes-since.svelte';
	import { restore, type KeyState } from './restore';

	type Props = {
		open: boolean;
		prefix: Bytes;
		/** The revision to compare with. */
		since: number;
		/** The last revision to include. Default: the latest. */
		until?: number;
		/** Called after a key was restored. */
		onchanged: () => void;
	};

	let { open = $bindable(), prefix, since, until = Infinity, onchanged }: Props = $props();

	const SHOWN = 200;
	const EMPTY = new Uint8Array();

	let found = $state.raw<ChangesSince | null>(null);
	let reads = $state(0);
	let from = $state<number | null>(null);
	let compared = $state.raw<{ row: ChangedKey; before: Named; after: Named } | null>(null);
	let error = $state.raw<unknown>(null);

	$effect(() => {
		void reads;
		if (!open) return;
		compared = null;
		const fresh = new ChangesSince(prefix, since, until);
		found = fresh;
		void timeOf(since).then((time) => (from = time));
		return fresh.start();
	});

	const rows = $derived(found?.rows ?? []);
	/** Whether any change has a known author. */
	const named = $derived(rows.some((row) => row.users.length > 0));

	function what({ before, after, changes }: ChangedKey): string {
		if (before === null) return after === null ? 'Created and deleted' : 'Created';
		if (after === null) return 'Deleted';
		return changes === 1 ? 'Modified' : `Modified ${count(changes)} times`;
	}

	async function entryAt(key: Bytes, revision: number | undefined): Promise<KeyState> {
		return revision === undefined ? null : ((await getKey(key, { revision }))?.entry ?? null);
	}

	/** Runs `work` with the values of a key before and after, and shows its error. */
	async function attempt(
		{ key, before, after }: ChangedKey,
		work: (before: KeyState, after: KeyState) => unknown
	) {
		error = null;
		try {
			const values = [before, after].map((one) => entryAt(key, one?.revision));
			const [old = null, now = null] = await Promise.all(values);
			await work(old, now);
		} catch (reason) {
			error = reason;
		}
	}

	const compare = (row: ChangedKey) =>
		attempt(row, (before, after) => {
			compared = {
				row,
				before: { name: 'the old value', value: before?.value ?? EMPTY },
				after: { name: 'the new value', value: after?.value ?? EMPTY }
			};
		});

	const restoreKey = (row: ChangedKey) =>
		attempt(row, (before, after) => {
			return restore(row.key, before, after, `revision ${count(since)}`, () => {
				reads += 1;
				onchanged();
			});
		});
</script>

<Dialog
	bind:open
	size="xl"
	title={prefix.length === 0 ? 'Changes to all keys' : `Changes under ${display(prefix).text}`}
	description={`Since ${from === null ? '' : `${moment(from, clock.now)}, `}revision ${count(since)}${Number.isFinite(until) ? `, up to revision ${count(until)}` : ''}`}
>
	{#if error !== null}
		<div class="mb-3"><ErrorBanner {error} what="The key could not be read" tone="warn" /></div>
	{/if}
	{#if compared !== null}
		<div class="mb-3 flex items-center gap-3">
			<Button size="sm" onclick={() => (compared = null)}>Back to the list</Button>
			<h3 class="min-w-0 num font-medium break-all">{display(compared.row.key).text}</h3>
		</div>
		<Diff before={compared.before} after={compared.after} columns />
	{:else if found === null || found.stage === 'reading'}
		<p role="status">Loading changes…</p>
	{:else if found.stage === 'failed'}
		<ErrorBanner error={found.error} what="The changes could not be read" />
	{:else if rows.length === 0}
		<p role="status">Nothing has changed.</p>
	{:else}
		<p role="status" class="mb-2 text-ink-2">
			{plural(rows.length, 'key')} changed.
			{#if found.stage === 'too_many'}
				<span class="text-warn"
					>Only the first {count(CHANGES_MAX)} changes were read: choose a longer prefix.</span
				>
			{/if}
		</p>
		<!-- A scrollable region must be focusable. -->
		<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
		<div class="relative overflow-x-auto" role="region" aria-label="Changed keys" tabindex="0">
			<table class="w-full text-sm">
				<thead class="text-left text-xs text-ink-3">
					<tr class="border-b border-line">
						<th scope="col" class="py-1.5 font-medium">Key</th>
						<th scope="col" class="px-3 font-medium">Change</th>
						<th scope="col" class="px-3 font-medium">Last change</th>
						{#if named}<th scope="col" class="px-3 font-medium">By</th>{/if}
						<th scope="col"><span class="sr-only">Actions</span></th>
					</tr>
				</thead>
				<tbody>
					{#each rows.slice(0, SHOWN) as row (keyId(row.key))}
						<tr class="border-b border-line/70">
							<th scope="row" class="max-w-80 truncate py-1.5 text-left num text-xs font-medium"
								>{display(row.key).text.slice(display(prefix).text.length) ||
									display(row.key).text}</th
							>
							<td class="px-3 whitespace-nowrap {row.after === null ? 'text-crit' : ''}"
								>{what(row)}</td
							>
							<td class="px-3 num text-xs whitespace-nowrap text-ink-2"
								>{row.time === null
									? `revision ${count(row.last)}`
									: moment(row.time, clock.now)}</td
							>
							{#if named}<td class="px-3 text-ink-2">{row.users.join(', ') || 'unknown'}</td>{/if}
							<td class="py-1 text-right whitespace-nowrap">
								<Button size="sm" variant="ghost" onclick={() => void compare(row)}>Compare</Button>
								<Button
									size="sm"
									disabledReason={readOnlyReason({ key: row.key })}
									onclick={() => void restoreKey(row)}>Restore</Button
								>
							</td>
						</tr>
					{/each}
				</tbody>
			</table>
		</div>
		{#if rows.length > SHOWN}
			<p class="mt-2 text-xs text-ink-3">… and {count(rows.length - SHOWN)} more.</p>
		{/if}
	{/if}
</Dialog>

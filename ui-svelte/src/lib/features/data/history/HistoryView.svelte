<script lang="ts">
	// The versions of a key: their authors and times, a diff of any two, and restore.
	import GitCompare from '@lucide/svelte/icons/git-compare-arrows';
	import Undo2 from '@lucide/svelte/icons/undo-2';
	import { getKey, history, type Consistency, type Entry, type Version } from '$lib/api/kv';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import { moment } from '$lib/format/time';
	import type { Bytes } from '$lib/keys/range';
	import { clock } from '$lib/live/clock.svelte';
	import { Action } from '$lib/state/action.svelte';
	import { session } from '$lib/state/session.svelte';
	import ActionDialog from '$lib/ui/ActionDialog.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import Diff, { type Named } from '../value/Diff.svelte';
	import ValueView, { formsOf } from '../value/ValueView.svelte';
	import { deedOf, describeExpiry, hasSameExpiry, restore } from './restore';

	type Props = {
		key: Bytes;
		read: Consistency;
		/** Why the key cannot be changed; null: it can. */
		writeReason: string | null;
		/** Called when the key may have changed. */
		onchanged: () => void;
	};

	let { key, read, writeReason, onchanged }: Props = $props();

	const VERSIONS = 50;
	const EMPTY = new Uint8Array();

	const restoring = new Action();

	let versions = $state.raw<readonly Version[]>([]);
	let next = $state.raw<number | null>(null);
	let loading = $state(true);
	let error = $state.raw<unknown>(null);
	/** The version that is shown; a null `value`: the key did not exist. */
	let past = $state.raw<{ revision: number; value: Bytes | null } | null>(null);
	let pastError = $state.raw<unknown>(null);
	/** The revisions that were chosen to be compared, at most two. */
	let chosen = $state.raw<readonly number[]>([]);
	let compared = $state.raw<{ before: Named; after: Named } | null>(null);
	let busy = $state<number | null>(null);
	/** The version to restore, while the user confirms that this changes the expiry of the key. */
	let confirming = $state.raw<{ old: Entry; now: Entry | null } | null>(null);

	const revisionOf = (version: Version) =>
		version.deleted ? version.mod_revision : version.entry.mod_revision;
	/** The latest version; null: the key is deleted. */
	const current = $derived(versions[0]?.deleted === false ? versions[0].entry : null);
	/** Whether nothing is older than the oldest listed version. */
	const isFirst = $derived.by(() => {
		const oldest = versions.at(-1);
		return oldest !== undefined && !oldest.deleted && oldest.entry.version === 1;
	});

	async function load(before: number | null) {
		loading = true;
		error = null;
		try {
			const query = { limit: VERSIONS, before: before ?? undefined };
			const page = await history(key, { ...query, consistency: read });
			versions = before === null ? page.versions : [...versions, ...page.versions];
			next = page.next;
		} catch (reason) {
			error = reason;
		} finally {
			loading = false;
		}
	}

	$effect(() => {
		void load(null);
	});
	session.onRenewal(() => void load(null));

	const entryAt = async (revision: number) =>
		(await getKey(key, { revision, consistency: read }))?.entry ?? null;
	const valueAt = async (revision: number) => (await entryAt(revision))?.value ?? null;

	/** Runs `work`, and shows its error above the list. */
	async function attempt(revision: number, work: () => Promise<void>) {
		pastError = null;
		busy = revision;
		try {
			await work();
		} catch (reason) {
			pastError = reason;
		} finally {
			busy = null;
		}
	}

	function show(revision: number) {
		if (past?.revision === revision) past = null;
		else
			void attempt(revision, async () => {
				past = { revision, value: await valueAt(revision) };
			});
	}

	function nameOf(revision: number): string {
		const version = versions.find((one) => revisionOf(one) === revision);
		if (version === undefined || version.deleted) return `revision ${count(revision)}`;
		return `version ${count(version.entry.version)}`;
	}

	function choose(revision: number) {
		chosen = chosen.includes(revision)
			? chosen.filter((one) => one !== revision)
			: [...chosen, revision].slice(-2);
	}

	async function compare() {
		const [from = 0, to = 0] = [...chosen].sort((a, b) => a - b);
		await attempt(to, async () => {
			const [before, after] = await Promise.all([valueAt(from), valueAt(to)]);
			compared = {
				before: { name: nameOf(from), value: before ?? EMPTY },
				after: { name: nameOf(to), value: after ?? EMPTY }
			};
		});
	}

	/** Says why a version cannot be restored; null: it can. */
	function restoreReason({ queue }: Entry): string | null {
		// The key would join the queue again, for a client that no longer waits.
		if (queue && current === null) return 'The key was part of a lock or an election';

		return writeReason ?? (busy === null ? null : 'Please wait');
	}

	/** A toast shows a failure, because this view and its dialog are replaced if the key has changed. */
	const runRestore = (old: Entry, now: Entry | null) =>
		restoring.run(deedOf(old), () => restore(old, now, onchanged));

	function restoreKey(revision: number) {
		void attempt(revision, async () => {
			const old = await entryAt(revision);
			if (old === null) return;

			const now = current;
			if (hasSameExpiry(old, now)) await runRestore(old, now);
			else confirming = { old, now };
		});
	}
</script>

<div class="flex h-full min-h-0 flex-col">
	<div
		hidden={!loading && versions.length === 0}
		class="flex items-center gap-2 border-b border-line px-3 py-1.5 text-xs text-ink-3"
	>
		<span class="flex-1"
			>{chosen.length === 2 ? 'Two versions selected' : 'Select two versions to compare'}</span
		>
		<Button
			size="sm"
			icon={GitCompare}
			disabledReason={chosen.length === 2 ? null : 'Select two versions first'}
			onclick={() => void compare()}>Compare</Button
		>
	</div>
	<div class="min-h-0 flex-1 overflow-y-auto">
		{#if pastError !== null}
			<div class="p-3">
				<ErrorBanner error={pastError} what="The version could not be read" tone="warn" />
			</div>
		{/if}
		{#if error !== null}
			<div class="p-3">
				<ErrorBanner {error} what="The history could not be read">
					{#snippet actions()}<Button size="sm" onclick={() => load(next)}>Try again</Button
						>{/snippet}
				</ErrorBanner>
			</div>
		{/if}
		<ol class="text-xs" aria-label="Versions, newest first">
			{#each versions as version, at (revisionOf(version))}
				{@const revision = revisionOf(version)}
				{@const name = version.deleted ? 'Deleted' : `Version ${count(version.entry.version)}`}
				<li class="border-b border-line/70">
					<div class="flex items-center gap-2 pr-2 pl-3 hover:bg-hover">
						<input
							type="checkbox"
							class="tick"
							checked={chosen.includes(revision)}
							aria-label={`Compare ${nameOf(revision)}`}
							onchange={() => choose(revision)}
						/>
						<button
							type="button"
							class="touch-y min-w-0 flex-1 py-2 text-left press focus-visible:-outline-offset-2"
							aria-expanded={past?.revision === revision}
							onclick={() => show(revision)}
						>
							<span class="flex items-baseline gap-2">
								<span class="font-medium {version.deleted ? 'text-crit' : ''}">{name}</span>
								{#if at === 0}<span class="text-ink-3">current</span>{/if}
								<span class="ml-auto num text-ink-3"
									>{version.deleted ? '' : bytes(version.entry.size)}</span
								>
							</span>
							<span class="block truncate text-ink-3">
								<span class="num" title={`Revision ${count(revision)}`}
									>{version.time === null
										? `revision ${count(revision)}`
										: moment(version.time, clock.now)}</span
								>
								{#if version.user}by <span class="text-ink-2">{version.user}</span>{/if}
							</span>
						</button>
						{#if at > 0 && !version.deleted}
							<IconButton
								icon={Undo2}
								label={`Restore ${nameOf(revision)}`}
								disabledReason={restoreReason(version.entry)}
								onclick={() => restoreKey(revision)}
							/>
						{:else}
							<span class="size-7 touch shrink-0"></span>
						{/if}
					</div>
					{#if past?.revision === revision}
						<section
							class="border-t border-line bg-inset/40"
							aria-label={`Value of ${nameOf(revision)}`}
						>
							{#if past.value === null}
								<p class="px-3 py-2 text-ink-2">The key did not exist.</p>
							{:else}
								<div class="h-[40dvh]">
									<ValueView {key} value={past.value} form={formsOf(past.value)[0]} />
								</div>
							{/if}
						</section>
					{/if}
				</li>
			{/each}
		</ol>
		{#if loading}
			<div class="space-y-2 p-3">
				{#each [1, 2, 3] as n (n)}<Skeleton class="h-5 w-full" />{/each}
			</div>
		{:else if next !== null}
			<div class="p-3">
				<Button size="sm" onclick={() => load(next)}>Load older versions</Button>
			</div>
		{:else if error === null && versions.length === 0}
			<p class="px-3 py-2 text-2xs text-ink-3">
				No versions were found. Either the key never existed, or its history has been compacted.
			</p>
		{:else if error === null && !isFirst}
			<p class="px-3 py-2 text-2xs text-ink-3">Older versions have been compacted.</p>
		{/if}
	</div>
</div>
{#if compared !== null}
	<Dialog
		open
		title="Compare versions"
		description={`${compared.before.name} and ${compared.after.name}`}
		size="xl"
		onclose={() => (compared = null)}
	>
		<Diff before={compared.before} after={compared.after} columns />
	</Dialog>
{/if}
{#if confirming !== null}
	{@const { old, now } = confirming}
	<ActionDialog
		title="Restore version {count(old.version)}?"
		size="sm"
		deed={deedOf(old)}
		confirm="Restore value and expiry"
		danger
		disabledReason={writeReason}
		run={() => runRestore(old, now)}
		onclose={() => (confirming = null)}
	>
		<p class="text-ink-2">
			{describeExpiry(old)}
			To restore only the value, {now ? 'edit' : 'create'} the key instead.
		</p>
	</ActionDialog>
{/if}

<script lang="ts">
	// The open key: its value, an editor for it, and its history.
	import Download from '@lucide/svelte/icons/download';
	import Pencil from '@lucide/svelte/icons/pencil';
	import Plus from '@lucide/svelte/icons/plus';
	import Radio from '@lucide/svelte/icons/radio';
	import Terminal from '@lucide/svelte/icons/terminal';
	import Trash2 from '@lucide/svelte/icons/trash-2';
	import X from '@lucide/svelte/icons/x';
	import { bytes } from '$lib/format/bytes';
	import { count } from '$lib/format/count';
	import { asText, display } from '$lib/format/key';
	import { curlOf, fileName } from '$lib/keys/download';
	import { readOnlyReason } from '$lib/keys/read-only';
	import { watchHref } from '$lib/keys/url';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { copyText } from '$lib/ui/clipboard';
	import Copy from '$lib/ui/Copy.svelte';
	import IconButton from '$lib/ui/IconButton.svelte';
	import { save } from '$lib/ui/save';
	import Segmented from '$lib/ui/Segmented.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import { toasts } from '$lib/ui/toasts.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import ValueView, { formsOf, type Form } from '../value/ValueView.svelte';
	import { PREVIEW_BYTES, type OpenKey } from './detail.svelte';
	import DetailHead from './DetailHead.svelte';
	import type { Draft } from './draft.svelte';
	import KeyTitle from './KeyTitle.svelte';
	import type { Saved } from './saver.svelte';

	type Props = {
		open: OpenKey;
		/** The value that is being edited; null: the value is only shown. */
		draft: Draft | null;
		/** Without a header: the surrounding sheet has one. */
		bare?: boolean | undefined;
		/** Whether to start with the versions instead of the value. */
		history: boolean;
		onhistory: (shown: boolean) => void;
		onclose: () => void;
		onedit: () => void;
		onsaved: (draft: Draft, saved: Saved) => void;
		ondiscard: () => void;
		ondelete: () => void;
		oncreate: () => void;
		/** Called after an earlier version was restored. */
		onchanged: () => void;
	};

	let props: Props = $props();

	const LABELS = { json: 'JSON', text: 'Text', strings: 'Strings', hex: 'Hex', history: 'History' };

	const open = $derived(props.open);
	const opened = $derived(open.opened);
	const isAbsent = $derived(opened === null && !open.loading && open.error === null);
	const name = $derived(display(open.key));
	const writeReason = $derived(readOnlyReason({ key: open.key }));
	const text = $derived(opened === null ? null : asText(opened.value));
	const forms = $derived(formsOf(opened?.value ?? new Uint8Array(), opened?.whole));
	const tabs = $derived(
		[...forms, 'history' as const].map((value) => ({ value, label: LABELS[value] }))
	);
	// svelte-ignore state_referenced_locally
	let chosen = $state<Form | 'history' | null>(props.history ? 'history' : null);
	/** The chosen form if the value has it, or else its best form. */
	const form = $derived(tabs.find(({ value }) => value === chosen)?.value ?? forms[0]);

	async function wholeValue(): Promise<Uint8Array> {
		const value = await open.loadRest();
		if (value === null) throw new Error('The value has changed.');
		return value;
	}

	async function copyValue(): Promise<string> {
		const whole = asText(await wholeValue());
		if (whole === null) throw new Error('The value is not text.');
		return whole;
	}

	async function copyCurl() {
		if (await copyText(curlOf(open.key, open.past)))
			toasts.add({ tone: 'ok', title: 'Copied as curl' });
	}
</script>

{#snippet versions()}
	{#await import('../history/HistoryView.svelte') then { default: HistoryView }}
		<HistoryView key={open.key} read={open.read} {writeReason} onchanged={props.onchanged} />
	{/await}
{/snippet}

<div class={`flex min-h-0 flex-col ${props.bare ? 'absolute inset-0' : 'h-full'}`}>
	<div class={`border-b border-line ${props.bare ? 'px-5 pt-2 pb-3' : 'px-4 py-3'}`}>
		{#if !props.bare}
			<div class="mb-1 flex items-start gap-1">
				<h2 class="min-w-0 flex-1"><KeyTitle key={open.key} /></h2>
				<Copy text={name.text} label="Copy key" />
				<IconButton icon={X} label="Close" onclick={props.onclose} />
			</div>
		{/if}
		{#if name.binary}
			<p class="mb-2 text-2xs text-ink-3">
				This key contains binary data, invisible characters or backslashes, which are shown as \xNN.
			</p>
		{/if}
		<DetailHead {open} />
		{#if isAbsent}<p class="text-sm text-ink-2">
				{open.past === null ? 'Key not found' : 'The key did not exist at this revision'}
			</p>{/if}
	</div>
	{#if open.error !== null}
		<div class="p-3">
			<ErrorBanner error={open.error} what="The key could not be read">
				{#snippet actions()}<Button size="sm" onclick={() => open.load()}>Try again</Button
					>{/snippet}
			</ErrorBanner>
		</div>
	{/if}
	{#if props.draft !== null && open.past !== null}
		<p class="px-4 pt-2 text-xs text-ink-2">
			Your unsaved edit is kept until you return to the latest revision.
		</p>
	{/if}
	{#if props.draft !== null && open.past === null}
		{@const { draft, onsaved, ondiscard } = props}
		{#await import('./EditPane.svelte') then { default: EditPane }}
			<EditPane {open} {draft} {onsaved} {ondiscard} />
		{:catch error}
			<div class="p-3"><ErrorBanner {error} what="The editor could not be loaded" /></div>
		{/await}
	{:else if opened !== null}
		<div class="flex flex-wrap items-center gap-1 border-b border-line px-3 py-1.5">
			<Segmented
				label="Show"
				options={tabs}
				bind:value={() => form, (value) => (chosen = value)}
				onchange={(value) => props.onhistory(value === 'history')}
			/>
			<span class="ml-auto flex items-center gap-0.5">
				{#if text !== null}<Copy text={copyValue} label="Copy value" />{/if}
				<IconButton
					icon={Download}
					label="Download value"
					onclick={async () => {
						const value = await open.loadRest();
						if (value !== null) save(new Blob([value.slice()]), fileName(open.key));
					}}
				/>
				<IconButton icon={Terminal} label="Copy as curl" onclick={copyCurl} />
			</span>
		</div>
		<div class="min-h-24 flex-1 overflow-hidden">
			{#if form === 'history'}
				{#key opened.entry.mod_revision}{@render versions()}{/key}
			{:else}
				<ValueView key={open.key} value={opened.value} {form} bind:topLine={open.topLine} />
			{/if}
		</div>
		{#if !opened.whole && form !== 'history'}
			<div class="mx-4 mb-3">
				<Banner
					tone="info"
					title={`Showing the first ${bytes(PREVIEW_BYTES)} of ${bytes(opened.size)}`}
					inline
				>
					{#snippet actions()}
						<Button size="sm" busy={open.loadingRest} onclick={() => open.loadRest()}
							>Load all</Button
						>
					{/snippet}
				</Banner>
			</div>
		{/if}
		{#if open.changed !== null}
			{@const { changed } = open}
			<div class="mx-4 mb-3">
				{#await import('./ChangedBanner.svelte') then { default: ChangedBanner }}<ChangedBanner
						{open}
						{changed}
					/>{/await}
			</div>
		{/if}
		<div class="flex shrink-0 items-center gap-2 border-t border-line p-3">
			<Button
				variant="primary"
				icon={Pencil}
				busy={open.loadingRest}
				disabledReason={writeReason}
				onclick={props.onedit}>Edit</Button
			>
			<Button icon={Radio} href={watchHref({ key: open.key })}>Watch</Button>
			<Button
				class="ml-auto"
				variant="danger"
				icon={Trash2}
				disabledReason={writeReason}
				onclick={props.ondelete}>Delete</Button
			>
		</div>
	{:else if open.loading}
		<div class="space-y-2 p-4">
			{#each [1, 2, 3, 4, 5] as n (n)}<Skeleton class="h-4 w-full" />{/each}
		</div>
	{:else if isAbsent}
		<div class="min-h-24 flex-1 overflow-hidden">{@render versions()}</div>
		<div class="flex shrink-0 items-center gap-2 border-t border-line p-3">
			<Button icon={Plus} disabledReason={writeReason} onclick={props.oncreate}>Create key</Button>
			<Button onclick={() => open.load()}>Reload</Button>
		</div>
	{/if}
	<p class="sr-only" aria-live="polite">
		{#if opened !== null}Version {count(opened.entry.version)} is shown{/if}
	</p>
</div>

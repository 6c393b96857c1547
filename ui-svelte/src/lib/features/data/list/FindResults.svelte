<script lang="ts">
	// The keys that contain a text, in place of the key list.
	import SearchX from '@lucide/svelte/icons/search-x';
	import type { Entry } from '$lib/api/kv';
	import { count, plural } from '$lib/format/count';
	import { display } from '$lib/format/key';
	import KeyName from '$lib/keys/KeyName.svelte';
	import { keyId, type Bytes } from '$lib/keys/range';
	import Button from '$lib/ui/Button.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import VirtualList from '$lib/ui/VirtualList.svelte';
	import type { Find } from './find.svelte';

	type Props = { find: Find; openKey: Bytes | null; onopen: (entry: Entry) => void };

	let { find, openKey, onopen }: Props = $props();

	const openId = $derived(openKey === null ? null : keyId(openKey));
</script>

<div class="flex items-center gap-3 border-b border-line bg-inset/50 px-3 py-1.5 text-xs">
	<p class="flex-1 text-ink-2" role="status" data-testid="found">
		{plural(find.matches.length, 'match', 'matches')} in {plural(
			find.scanned,
			'key'
		)}{find.stage === 'running' ? ' so far' : ''}{find.stage === 'full'
			? ', limit reached'
			: ''}{find.stage === 'cancelled' ? ', cancelled' : ''}
	</p>
	{#if find.stage === 'running'}
		<Button size="sm" onclick={() => find.cancel()}>Cancel</Button>
	{/if}
</div>
{#if find.stage === 'failed'}
	<div class="flex-1 p-3">
		<ErrorBanner error={find.error} what="The keys could not be searched" />
	</div>
{:else if find.matches.length === 0 && find.stage === 'done'}
	<div class="flex-1">
		<Empty
			icon={SearchX}
			title={`No key contains “${find.text}”`}
			text={`${count(find.scanned)} keys were searched.`}
		/>
	</div>
{:else}
	<div class="min-h-0 flex-1">
		<VirtualList
			items={find.matches}
			rowHeight={40}
			key={(entry) => keyId(entry.key)}
			label="Matching keys"
			{onopen}
		>
			{#snippet row(entry)}
				<!-- The surrounding list handles the keyboard. -->
				<!-- svelte-ignore a11y_click_events_have_key_events -->
				<!-- svelte-ignore a11y_no_static_element_interactions -->
				<div
					data-key={display(entry.key).text}
					class={`flex h-full cursor-pointer items-center border-b border-line/70 px-3 text-xs ${keyId(entry.key) === openId ? 'bg-accent-soft/60' : 'hover:bg-hover/60'}`}
					onclick={() => onopen(entry)}
				>
					<KeyName bytes={entry.key} lines={2} />
				</div>
			{/snippet}
		</VirtualList>
	</div>
{/if}

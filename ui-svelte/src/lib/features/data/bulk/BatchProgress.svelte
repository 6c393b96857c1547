<script lang="ts">
	// The progress of a bulk operation, and its errors.
	import { problemText } from '$lib/api/problem';
	import { count } from '$lib/format/count';
	import Banner from '$lib/ui/Banner.svelte';
	import Button from '$lib/ui/Button.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import type { Batches } from './bulk.svelte';

	type Props = {
		batches: Batches;
		/** `Keys deleted` */
		label: string;
		done: number;
		total: number | null;
		/** The title of the error. */
		failure: string;
	};

	let { batches, label, done, total, failure }: Props = $props();
</script>

<div class="space-y-3" data-stage={batches.stage}>
	<div>
		<p class="mb-1 flex text-xs text-ink-2">
			<span class="flex-1">{label}</span>
			<span class="num">{count(done)}{total === null ? '' : ` of ${count(total)}`}</span>
		</p>
		<progress
			class="bar"
			aria-label={label}
			max={total === null ? undefined : Math.max(1, total)}
			value={total === null && batches.stage === 'running' ? undefined : done}
		></progress>
	</div>
	{#if batches.stage === 'stuck'}
		<Banner
			tone="warn"
			role="alert"
			inline
			title="Outcome unknown: the last batch may have been applied"
		>
			{problemText(batches.error, '').text} It is safe to retry, because a batch is never applied twice.
			{#snippet actions()}
				<Button size="sm" onclick={() => batches.retry()}>Retry</Button>
			{/snippet}
		</Banner>
	{:else if batches.stage === 'failed'}
		<ErrorBanner error={batches.error} what={failure} />
	{:else if batches.stage === 'cancelled'}
		<p class="text-warn" role="status">
			Cancelled. Completed batches are not undone.
			{#if batches.error !== null}There was no response, so the last batch may have been applied
				without being counted.{/if}
		</p>
	{/if}
</div>

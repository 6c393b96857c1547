<script lang="ts">
	// The steps of an operation with their progress, for its page and for dialogs.
	import type { Operation } from '$lib/api/types';
	import { duration } from '$lib/format/duration';
	import { sentence } from '$lib/format/sentence';
	import { clock } from '$lib/live/clock.svelte';
	import ProgressMark from './ProgressMark.svelte';
	import { stepMs } from './labels';

	/** `isLost`: the launcher was restarted, so no step is running any more. */
	let { operation, isLost = false }: { operation: Operation; isLost?: boolean } = $props();
</script>

<ol aria-label="Steps">
	{#each operation.steps as step, index (index)}
		{@const isCutOff = isLost && step.state === 'running'}
		{@const state = isCutOff ? 'unknown' : step.state}
		<li
			class="relative flex gap-3 pb-3 last:pb-0"
			aria-current={state === 'running' ? 'step' : undefined}
		>
			{#if index < operation.steps.length - 1}
				<span class="absolute top-5 bottom-0 left-[7.5px] w-px bg-line" aria-hidden="true"></span>
			{/if}
			<span class="pt-0.5"><ProgressMark {state} /></span>
			<span class="min-w-0 flex-1">
				<span
					class="block text-sm {state === 'pending' ? 'text-ink-3' : 'text-ink'} {state ===
					'running'
						? 'font-medium'
						: ''}">{sentence(step.name)}</span
				>
				{#if step.note}
					<span class="block text-xs break-words text-ink-3">{step.note}</span>
				{/if}
			</span>
			{#if state !== 'pending' && !isCutOff}
				<span class="shrink-0 pt-0.5 num text-xs text-ink-3"
					>{duration(stepMs(operation, index, clock.now))}</span
				>
			{/if}
		</li>
	{/each}
</ol>
{#if operation.error}
	<p class="mt-3 rounded-ctl border border-crit-line bg-crit-soft px-3 py-2 text-sm text-crit">
		{operation.error}
	</p>
{/if}

<script lang="ts">
	import { actorText } from '$lib/features/events/kinds';
	import ListChecks from '@lucide/svelte/icons/list-checks';
	import { resolve } from '$app/paths';
	import { duration } from '$lib/format/duration';
	import { clockTime, dateTime } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Card from '$lib/ui/Card.svelte';
	import Empty from '$lib/ui/Empty.svelte';
	import Skeleton from '$lib/ui/Skeleton.svelte';
	import ProgressMark from './ProgressMark.svelte';
	import { currentStep, operationMs, operationTitle } from './labels';
</script>

<Card flush>
	{#if live.cluster === null}
		<div class="space-y-4 p-4" aria-busy="true">
			{#each { length: 4 }, index (index)}<Skeleton class="h-5 w-full" />{/each}
		</div>
	{:else if live.operations.length === 0}
		<Empty
			icon={ListChecks}
			title="No operations yet"
			text="When you add, restart or remove a node, you can follow the progress here."
		/>
	{:else}
		<ul>
			{#each live.operations as operation (operation.id)}
				{@const step = currentStep(operation)}
				<li class="border-b border-line last:border-b-0">
					<a
						href={resolve('/operations/[id]', { id: String(operation.id) })}
						class="grid grid-cols-[6.5rem_minmax(0,1fr)_auto] items-center gap-x-3 px-4 py-2.5 press hover:bg-hover max-sm:grid-cols-[minmax(0,1fr)_auto]"
					>
						<span class="max-sm:hidden"><ProgressMark state={operation.state} label /></span>
						<span class="min-w-0">
							<span class="block truncate text-sm font-medium">{operationTitle(operation)}</span>
							<span class="block truncate text-xs text-ink-3">
								<span class="sm:hidden"
									><ProgressMark state={operation.state} label />
									·
								</span>
								{#if operation.error}
									{operation.error}
								{:else if step}
									Step {step.number} of {operation.steps.length}: {step.name}
								{:else}
									by {actorText(operation)}
								{/if}
							</span>
						</span>
						<span class="text-right text-xs text-ink-3">
							<time
								class="block num"
								datetime={new Date(operation.started).toISOString()}
								title={dateTime(operation.started)}>{clockTime(operation.started)}</time
							>
							<span class="block num"
								><span class="sr-only">took </span>{duration(
									operationMs(operation, clock.now)
								)}</span
							>
						</span>
					</a>
				</li>
			{/each}
		</ul>
	{/if}
</Card>

<!-- Notes on a node: a diagnosis, a different view of the leader, and its running operation. -->
<script lang="ts">
	import { resolve } from '$app/paths';
	import type { NodeAction } from '$lib/api/nodes';
	import type { Node } from '$lib/api/types';
	import { canOpenLog } from '$lib/features/logs/access';
	import { currentStep, operationTitle } from '$lib/features/operations/labels';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import CircleX from '@lucide/svelte/icons/circle-x';
	import LoaderCircle from '@lucide/svelte/icons/loader-circle';
	import Split from '@lucide/svelte/icons/split';
	import TriangleAlert from '@lucide/svelte/icons/triangle-alert';
	import { session } from '$lib/state/session.svelte';
	import Button from '$lib/ui/Button.svelte';
	import { disabledReason, openAction } from './actions.svelte';
	import { ACTION_LABEL } from './availability';
	import { notesOf } from './notes';

	type Props = {
		node: Node;
		/** Actions that have a button elsewhere. */
		except?: readonly NodeAction[] | undefined;
	};

	let { node, except = [] }: Props = $props();

	const { diagnosis, differs, operation } = $derived(
		notesOf(node, live.cluster, live.operations, live.nameOf.bind(live), clock.now)
	);
	const step = $derived(operation ? currentStep(operation) : null);
</script>

<ul class="space-y-1 text-xs text-ink-2">
	{#if diagnosis}
		<li class="flex items-start gap-2">
			{#if diagnosis.tone === 'crit'}
				<CircleX class="mt-px size-3.5 shrink-0 text-crit" aria-hidden="true" />
			{:else}
				<TriangleAlert class="mt-px size-3.5 shrink-0 text-warn" aria-hidden="true" />
			{/if}
			<div class="min-w-0 flex-1">
				<span class="font-medium {diagnosis.tone === 'crit' ? 'text-crit' : 'text-warn'}"
					>{diagnosis.text}.</span
				>
				{#if diagnosis.next}{diagnosis.next}.{/if}
				{#if diagnosis.lines.length > 0}
					<details class="mt-0.5">
						<summary class="cursor-pointer text-accent hover:underline"
							>Last {diagnosis.lines.length} log lines</summary
						>
						<!-- svelte-ignore a11y_no_noninteractive_tabindex (a scrollable region must be focusable) -->
						<pre
							class="mt-1 max-h-72 overflow-auto rounded-ctl bg-inset p-2.5 num whitespace-pre-wrap text-ink-2"
							tabindex="0"
							role="region"
							aria-label="Last log lines">{diagnosis.lines.join('\n')}</pre>
					</details>
				{:else if canOpenLog(node)}
					<a class="text-accent underline" href={resolve(`/nodes/${node.id}/logs`)}>Show log</a>
				{/if}
			</div>
			{#if diagnosis.remedy && !except.includes(diagnosis.remedy) && session.may('operator')}
				{@const { remedy } = diagnosis}
				<Button
					size="sm"
					disabledReason={disabledReason(remedy, node)}
					onclick={() => void openAction(remedy, node.id)}>{ACTION_LABEL[remedy]}</Button
				>
			{/if}
		</li>
	{/if}
	{#if differs}
		<li class="flex items-start gap-2">
			<Split class="mt-px size-3.5 shrink-0 text-warn" aria-hidden="true" />
			<span>
				<span class="font-medium text-warn">{differs}</span>; the cluster's leader is
				<span class="num">{live.cluster?.leader}</span>
				in term <span class="num">{live.cluster?.term}</span>.
			</span>
		</li>
	{/if}
	{#if operation}
		<li class="flex items-start gap-2">
			<LoaderCircle
				class="mt-px size-3.5 shrink-0 text-accent motion-safe:animate-spin"
				aria-hidden="true"
			/>
			<span>
				<a class="text-accent underline" href={resolve(`/operations/${operation.id}`)}
					>{operationTitle(operation)}</a
				>{#if step}: step <span class="num">{step.number}</span> of
					<span class="num">{operation.steps.length}</span>, {step.name}{/if}
			</span>
		</li>
	{/if}
</ul>

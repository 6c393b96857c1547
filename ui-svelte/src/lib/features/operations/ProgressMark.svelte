<script lang="ts">
	import Ban from '@lucide/svelte/icons/ban';
	import Circle from '@lucide/svelte/icons/circle';
	import CircleCheck from '@lucide/svelte/icons/circle-check';
	import CircleQuestionMark from '@lucide/svelte/icons/circle-question-mark';
	import CircleX from '@lucide/svelte/icons/circle-x';
	import LoaderCircle from '@lucide/svelte/icons/loader-circle';
	import type { Progress } from '$lib/api/types';
	import { progressLabel } from './labels';

	let { state, label = false }: { state: Progress | 'unknown'; label?: boolean } = $props();

	const marks = {
		pending: { icon: Circle, tone: 'text-ink-3' },
		running: { icon: LoaderCircle, tone: 'text-accent' },
		done: { icon: CircleCheck, tone: 'text-ok' },
		failed: { icon: CircleX, tone: 'text-crit' },
		cancelled: { icon: Ban, tone: 'text-warn' },
		unknown: { icon: CircleQuestionMark, tone: 'text-warn' }
	} as const;

	const mark = $derived(marks[state]);
	const text = $derived(state === 'unknown' ? 'Outcome unknown' : progressLabel[state]);
	const Icon = $derived(mark.icon);
</script>

<span
	class="inline-flex shrink-0 items-center gap-1.5 align-middle text-xs font-medium {mark.tone}"
>
	<Icon
		size={16}
		strokeWidth={1.9}
		class={state === 'running' ? 'motion-safe:animate-spin' : ''}
		aria-hidden="true"
	/>
	<span class={label ? '' : 'sr-only'}>{text}</span>
</span>

<script lang="ts">
	import type { Severity } from '$lib/api/types';
	import { SOFT } from '$lib/charts/tones';
	import { eventTone, kindIcon } from './kinds';

	let { kind, severity }: { kind: string; severity: Severity } = $props();

	const Icon = $derived(kindIcon(kind));
</script>

<span
	class="grid size-7 shrink-0 place-items-center rounded-md {SOFT[eventTone(kind, severity)]}"
	aria-hidden="true"
>
	<Icon size={14} strokeWidth={1.9} />
</span>

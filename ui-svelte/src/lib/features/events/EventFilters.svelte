<script lang="ts">
	// The filters of an event list. Each change is reported immediately; the parent holds the state.
	import { fromField, toField } from '$lib/format/time';
	import type { Severity } from '$lib/api/types';
	import { clock } from '$lib/live/clock.svelte';
	import { live } from '$lib/live/cluster.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Select from '$lib/ui/Select.svelte';
	import { MINUTE, SPANS, type Filter, type Span } from './filter';
	import KindFilter from './KindFilter.svelte';

	interface Props {
		filter: Filter;
		onchange: (change: Partial<Filter>) => void;
		/** Stacks the filters vertically, for a sheet. */
		stacked?: boolean;
	}
	let { filter, onchange, stacked = false }: Props = $props();

	const ALL = '';
	const severities = [
		{ value: ALL, label: 'Any severity' },
		{ value: 'warning', label: 'Warnings and errors' },
		{ value: 'error', label: 'Errors' }
	];
	const times = [
		{ value: ALL, label: 'Any time' },
		...Object.entries(SPANS).map(([value, { label }]) => ({ value, label })),
		{ value: 'between', label: 'Between…' }
	];
	// The URL may name a node that no longer exists.
	const names = $derived([
		...new Set([...live.nodes.map(({ id }) => id), ...(filter.node ? [filter.node] : [])])
	]);
	const nodes = $derived([
		{ value: ALL, label: 'Any node' },
		...names.map((name) => ({ value: name, label: name }))
	]);

	const custom = $derived(filter.since !== null || filter.until !== null);

	function setTime(value: string) {
		// The user chooses the times next; start with the last hour.
		const since =
			value === 'between' ? Math.floor(clock.now / MINUTE) * MINUTE - 60 * MINUTE : null;
		const last = value === 'between' || value === ALL ? null : (value as Span);
		onchange({ last, since, until: null });
	}

	const row = $derived(stacked ? 'flex flex-col gap-3' : 'flex flex-wrap items-center gap-2');
	const box = $derived(stacked ? 'w-full' : '');
</script>

<div class={row}>
	<div class={box}>
		<KindFilter kinds={filter.kinds} onchange={(kinds) => onchange({ kinds })} />
	</div>
	<Select
		label="Severity"
		class={box}
		options={severities}
		value={filter.severity ?? ALL}
		onchange={(event) =>
			onchange({ severity: (event.currentTarget.value || null) as Severity | null })}
	/>
	<Select
		label="Node"
		class={box}
		options={nodes}
		value={filter.node ?? ALL}
		onchange={(event) => onchange({ node: event.currentTarget.value || null })}
	/>
	<Select
		label="Time"
		class={box}
		options={times}
		value={custom ? 'between' : (filter.last ?? ALL)}
		onchange={(event) => setTime(event.currentTarget.value)}
	/>
	{#if custom}
		<Input
			type="datetime-local"
			step="1"
			aria-label="From"
			mono
			class={box}
			value={toField(filter.since)}
			onchange={(event) => onchange({ since: fromField(event.currentTarget.value) })}
		/>
		<Input
			type="datetime-local"
			step="1"
			aria-label="To"
			mono
			class={box}
			value={toField(filter.until)}
			onchange={(event) => onchange({ until: fromField(event.currentTarget.value) })}
		/>
	{/if}
</div>

<script lang="ts">
	// Shows and chooses the absolute range of the charts, and the time zone.
	import CalendarClock from '@lucide/svelte/icons/calendar-clock';
	import { dateTime, fromField, moment, toField, zoneName } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import { prefs } from '$lib/state/prefs.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import Select from '$lib/ui/Select.svelte';
	import { sync } from './sync.svelte';

	const ZONES = [
		{ value: 'local', label: `This browser (${zoneName('local')})` },
		{ value: 'utc', label: 'UTC' }
	] as const;
	const form = $props.id();

	let open = $state(false);
	let typed = $state({ from: '', to: '' });

	const from = $derived(fromField(typed.from));
	const to = $derived(fromField(typed.to));
	const period = $derived(from !== null && to !== null && from < to ? { from, to } : null);

	function show() {
		const { from, to } = sync.span(clock.now);
		typed = { from: toField(from), to: toField(to) };
		open = true;
	}

	/** The fields keep their instants. */
	function setZone(zone: 'local' | 'utc') {
		const [start, end] = [from, to];
		prefs.zone = zone;
		typed = { from: toField(start), to: toField(end) };
	}

	function submit(event: SubmitEvent) {
		event.preventDefault();
		if (period === null) return;
		open = false;
		sync.zoom(period);
	}
</script>

<Button icon={CalendarClock} class="shrink! whitespace-normal!" onclick={show}>
	{#if sync.period}
		{@const { from, to } = sync.period}
		<span class="num text-xs">{dateTime(from)} to {moment(to, from)}</span>
	{:else}
		Absolute range
	{/if}
	<span class="text-xs font-normal text-ink-3">{zoneName()}</span>
</Button>
<Dialog
	bind:open
	title="Absolute range"
	description="You can also drag across a chart to zoom in."
	size="sm"
>
	<form id={form} class="space-y-3" onsubmit={submit}>
		<Field label="From"><Input type="datetime-local" step="1" mono bind:value={typed.from} /></Field
		>
		<Field label="To"><Input type="datetime-local" step="1" mono bind:value={typed.to} /></Field>
		<Field label="Time zone" hint="Applies to every page of the dashboard">
			<Select options={ZONES} bind:value={() => prefs.zone, setZone} />
		</Field>
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button
			variant="primary"
			type="submit"
			{form}
			disabledReason={period === null ? 'The start must be before the end' : null}>Show</Button
		>
	{/snippet}
</Dialog>

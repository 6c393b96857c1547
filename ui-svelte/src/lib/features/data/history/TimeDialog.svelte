<script lang="ts">
	// Chooses a moment in the past, and finds the revision that the store had then.
	import { getRevisionTimes, type RevisionTimes } from '$lib/api/metrics';
	import { count } from '$lib/format/count';
	import { dateTime, moment } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';
	import { revisionAt } from './revision-times';

	type Props = { open: boolean; ongo: (revision: number) => void };

	let { open = $bindable(), ongo }: Props = $props();

	const MINUTE = 60_000;
	const AGO = [
		{ label: '5 min ago', ms: 5 * MINUTE },
		{ label: '1 h ago', ms: 60 * MINUTE },
		{ label: '6 h ago', ms: 360 * MINUTE }
	];

	let typed = $state('');
	let times = $state.raw<RevisionTimes | null>(null);
	let error = $state.raw<unknown>(null);

	/** Formats a time for the field, in the browser's time zone. */
	const local = (ms: number) => dateTime(ms).replace(' ', 'T');

	$effect(() => {
		if (!open) return;
		typed = local(Date.now() - 5 * MINUTE);
		error = null;
		getRevisionTimes().then(
			(found) => (times = found),
			(reason: unknown) => (error = reason)
		);
	});

	const time = $derived(new Date(typed).getTime());
	const revision = $derived(times === null ? null : revisionAt(times, time));
	const first = $derived(times?.[0]?.[0] ?? null);
	const reason = $derived.by(() => {
		if (Number.isNaN(time)) return 'Choose a date and a time.';
		if (times === null) return 'Loading';
		if (revision !== null) return null;
		return first === null
			? 'No revisions are known yet.'
			: `The earliest available time is ${moment(first, clock.now)}.`;
	});
</script>

<Dialog
	bind:open
	title="Time travel"
	description="Opens a read-only view of the keys at an earlier revision."
	size="sm"
>
	<form
		id="time"
		class="space-y-3"
		onsubmit={(event) => {
			event.preventDefault();
			if (revision === null) return;
			open = false;
			ongo(revision);
		}}
	>
		<Field
			label="Time"
			hint={revision === null ? undefined : `Revision ${count(revision)}`}
			error={times === null || typed === '' ? null : reason}
		>
			<Input type="datetime-local" step="1" bind:value={typed} mono />
		</Field>
		<div class="flex flex-wrap gap-2">
			{#each AGO as { label, ms } (ms)}
				<Button size="sm" onclick={() => (typed = local(Date.now() - ms))}>{label}</Button>
			{/each}
		</div>
		{#if error !== null}<ErrorBanner {error} what="The revisions could not be loaded" />{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" form="time" disabledReason={reason}>Show</Button>
	{/snippet}
</Dialog>

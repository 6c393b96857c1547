<script lang="ts">
	// Chooses a moment in the past, and finds the revision that the store had then.
	import { isAborted, isCompacted } from '$lib/api/problem';
	import { getRevision, timeOf } from '$lib/api/revisions';
	import { count } from '$lib/format/count';
	import { fromField, moment, toField, zoneName } from '$lib/format/time';
	import { clock } from '$lib/live/clock.svelte';
	import Button from '$lib/ui/Button.svelte';
	import Dialog from '$lib/ui/Dialog.svelte';
	import Field from '$lib/ui/Field.svelte';
	import Input from '$lib/ui/Input.svelte';
	import ErrorBanner from '$lib/ui/ErrorBanner.svelte';

	type Props = { ongo: (revision: number) => void; onclose: () => void };

	let { ongo, onclose }: Props = $props();

	let open = $state(true);

	const MINUTE = 60_000;
	const AGO = [
		{ label: '5 min ago', ms: 5 * MINUTE },
		{ label: '1 h ago', ms: 60 * MINUTE },
		{ label: '6 h ago', ms: 360 * MINUTE }
	];

	let typed = $state(toField(clock.now - 5 * MINUTE));
	let revision = $state<number | null>(null);
	/** Why there is no revision for the chosen time. */
	let missing = $state<string | null>(null);
	let error = $state.raw<unknown>(null);

	const time = $derived(fromField(typed));

	$effect(() => {
		[revision, missing, error] = [null, null, null];
		if (time === null) return;
		const request = new AbortController();
		void find(time, request.signal);
		return () => request.abort();
	});

	async function find(time: number, signal: AbortSignal) {
		try {
			revision = (await getRevision({ time }, signal)).revision;
		} catch (cause) {
			if (isCompacted(cause)) {
				const first = await timeOf(Number(cause.details['oldest']));
				if (signal.aborted) return;
				missing =
					first === null
						? 'The history does not go back that far.'
						: `The earliest available time is ${moment(first, clock.now)}.`;
			} else if (!isAborted(cause)) error = cause;
		}
	}

	const reason = $derived.by(() => {
		if (time === null) return 'Choose a date and a time.';
		return revision === null ? (missing ?? 'Loading') : null;
	});
</script>

<Dialog
	bind:open
	title="Time travel"
	description="Opens a read-only view of the keys at an earlier revision."
	size="sm"
	{onclose}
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
			hint={zoneName() + (revision === null ? '' : `. Revision ${count(revision)}`)}
			error={missing}
		>
			<Input type="datetime-local" step="1" bind:value={typed} mono />
		</Field>
		<div class="flex flex-wrap gap-2">
			{#each AGO as { label, ms } (ms)}
				<Button size="sm" onclick={() => (typed = toField(clock.now - ms))}>{label}</Button>
			{/each}
		</div>
		{#if error !== null}<ErrorBanner {error} what="The revision could not be found" />{/if}
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>Cancel</Button>
		<Button variant="primary" type="submit" form="time" disabledReason={reason}>Show</Button>
	{/snippet}
</Dialog>

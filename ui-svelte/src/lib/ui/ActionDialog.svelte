<script lang="ts">
	// Asks before an action, runs it, and shows its outcome. It closes when the action is done.
	import type { ComponentProps, Snippet } from 'svelte';
	import { Action, type Deed } from '$lib/state/action.svelte';
	import { userData } from '$lib/state/user-data';
	import ActionOutcome from './ActionOutcome.svelte';
	import Button from './Button.svelte';
	import Dialog from './Dialog.svelte';
	import Field from './Field.svelte';
	import Input from './Input.svelte';

	type Props = Pick<ComponentProps<typeof Dialog>, 'title' | 'description' | 'size'> & {
		deed: Deed;
		/** The label of the button that runs the action. */
		confirm: string;
		/** The label of the button that does not. */
		decline?: string;
		danger?: boolean;
		/** The text that the user must type first. */
		word?: string | undefined;
		disabledReason?: string | null;
		/** Checks the fields. Returns whether the action can run. */
		validate?: () => boolean;
		run: () => Promise<unknown>;
		/** Called after each attempt, since even a failed one may have changed something. */
		onattempt?: () => unknown;
		onclose: () => void;
		children?: Snippet;
	};

	let {
		deed,
		confirm,
		decline = 'Cancel',
		danger = false,
		word,
		disabledReason = null,
		validate = () => true,
		run,
		onattempt,
		onclose,
		children,
		...dialog
	}: Props = $props();

	const form = $props.id();
	const action = new Action();

	let open = $state(true);
	let typed = $state('');
	let isEdited = false;

	const isConfirmed = $derived(word === undefined || typed === word);
	const reason = $derived(disabledReason ?? (isConfirmed ? null : `Type ${word} to confirm`));
	/** Closing the dialog does not take back what was sent. */
	const isSent = $derived(action.busy || action.failure?.isUnknown);

	async function submit(event: SubmitEvent) {
		event.preventDefault();
		if (reason !== null || action.busy || !validate()) return;

		// The fields are disabled meanwhile, and would lose the focus.
		event.submitter?.focus();
		const after = onattempt;
		if (await action.run(deed, run)) open = false;
		after?.();
	}
</script>

<svelte:window
	onbeforeunload={(event) => {
		if (isEdited && userData.isOpen()) event.preventDefault();
	}}
/>
<Dialog bind:open {...dialog} {onclose}>
	<form id={form} class="space-y-4" onsubmit={submit} oninput={() => (isEdited = true)}>
		<fieldset disabled={action.busy} class="min-w-0 space-y-4">
			{@render children?.()}
			{#if word !== undefined}
				<Field label="Type {word} to confirm">
					<Input
						bind:value={typed}
						mono
						autocomplete="off"
						spellcheck="false"
						autocapitalize="off"
					/>
				</Field>
			{/if}
		</fieldset>
		<ActionOutcome {action} />
	</form>
	{#snippet footer()}
		<Button variant="ghost" onclick={() => (open = false)}>{isSent ? 'Close' : decline}</Button>
		<Button
			variant={danger ? 'danger' : 'primary'}
			type="submit"
			{form}
			busy={action.busy}
			disabledReason={reason}>{confirm}</Button
		>
	{/snippet}
</Dialog>

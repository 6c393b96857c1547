/**
 * The one way to run an action, such as removing a user or downloading a file.
 *
 * * It runs once at a time. `ignoreRepeats` stops the rest of a double-click.
 * * Its outcome is done, not done or unknown, and the wording follows from that.
 * * An unknown outcome stays unknown until an attempt succeeds: "not found" may be the work of the
 *   earlier attempt.
 * * A failure is always shown: by an `ActionOutcome` if one is on the screen, or else by a toast.
 */
import { isUnknown, problemText, type ProblemText } from '$lib/api/problem';
import { toasts } from '$lib/ui/toasts.svelte';

/** What an action does, as the parts of a sentence: `The user ada`, `removed`. */
export interface Deed {
	subject: string;
	verb: string;
	plural?: boolean;
}

export interface Failure extends ProblemText {
	error: unknown;
	/** Whether the action may have been applied. */
	isUnknown: boolean;
}

export class Action {
	busy = $state(false);
	failure = $state.raw<Failure | null>(null);
	/** The number of components that show `failure`. */
	viewers = 0;
	/** Offered by the toast of a failure. */
	retry: (() => void) | null = null;
	/** The deed whose outcome is unknown, as its title. */
	#unknown: string | null = null;

	/** Runs `work`, unless the action is running already. Returns whether it is done. */
	async run(deed: Deed, work: () => Promise<unknown>): Promise<boolean> {
		if (this.busy) return false;
		this.busy = true;
		this.failure = null;

		try {
			await work();
			this.#unknown = null;
			return true;
		} catch (error) {
			this.#fail(deed, error);
			return false;
		} finally {
			this.busy = false;
		}
	}

	/** Forgets the last outcome, once the caller has learned or shown what happened. */
	settle(): void {
		this.failure = null;
		this.#unknown = null;
	}

	#fail({ subject, verb, plural = false }: Deed, error: unknown): void {
		const mayBeDone = `${subject} may have been ${verb}`;
		const notDone = `${subject} ${plural ? 'were' : 'was'} not ${verb}`;
		if (isUnknown(error)) this.#unknown = mayBeDone;

		const unknown = this.#unknown === mayBeDone;
		const { title, text } = problemText(error, unknown ? mayBeDone : notDone);
		const retried = unknown && !isUnknown(error) ? 'The retry failed. ' : '';
		this.failure = { title, text: retried + text, error, isUnknown: unknown };

		if (this.viewers === 0) {
			const action = this.retry ? { label: 'Retry', run: this.retry } : undefined;
			toasts.add({
				tone: unknown ? 'warn' : 'crit',
				title,
				text: retried + text,
				action,
				timeoutMs: null
			});
		}
	}
}

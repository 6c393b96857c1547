/** A button that may run an action. Toggles and pagers are meant to be clicked in quick succession. */
const ACTION_BUTTON = 'button:not([aria-pressed], [aria-expanded], [data-repeats])';

/**
 * Ignores the second click of a double-click on a button, and Enter while it is held down. By then
 * the action may be over, or another button may be in its place. Listens in the capture phase.
 */
export function ignoreRepeats(event: MouseEvent | KeyboardEvent): void {
	const { target } = event;
	if (!(target instanceof Element)) return;

	const isRepeat =
		event instanceof KeyboardEvent
			? event.repeat && event.key === 'Enter' && target.matches(`${ACTION_BUTTON}, input`)
			: event.detail > 1 && (target.matches('dialog') || target.closest(ACTION_BUTTON) !== null);
	if (!isRepeat) return;

	event.preventDefault();
	event.stopPropagation();
}

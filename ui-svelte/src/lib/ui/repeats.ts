/**
 * Ignores the second click of a double-click on a button, and Enter while it is held down. By then
 * the action may be over, or another button may be in its place. Listens in the capture phase.
 */
export function ignoreRepeats(event: MouseEvent | KeyboardEvent): void {
	const { target } = event;
	if (!(target instanceof Element)) return;

	const isRepeat =
		event instanceof KeyboardEvent
			? event.repeat && event.key === 'Enter' && target.matches('button, input')
			: event.detail > 1 && (target.matches('dialog') || target.closest('button') !== null);
	if (!isRepeat) return;

	event.preventDefault();
	event.stopPropagation();
}

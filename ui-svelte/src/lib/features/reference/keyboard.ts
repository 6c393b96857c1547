// RapiDoc opens a route only on a click, and its head is no control. This makes each head a button.

const HEAD = 'summary.endpoint-head';

export function operableByKeyboard(viewer: HTMLElement): (() => void) | undefined {
	const root = viewer.shadowRoot;
	if (root === null) return undefined;

	const observer = new MutationObserver(() => {
		for (const head of root.querySelectorAll<HTMLElement>(HEAD)) {
			head.tabIndex = 0;
			head.role = 'button';
			head.ariaExpanded = String(head.classList.contains('expanded'));
		}
	});
	observer.observe(root, { childList: true, subtree: true });

	const onkeydown = (event: KeyboardEvent) => {
		const [target] = event.composedPath();
		const isHead = target instanceof HTMLElement && target.matches(HEAD);
		if (!isHead || !['Enter', ' '].includes(event.key)) return;

		event.preventDefault();
		target.click();
	};
	viewer.addEventListener('keydown', onkeydown);

	return () => {
		observer.disconnect();
		viewer.removeEventListener('keydown', onkeydown);
	};
}

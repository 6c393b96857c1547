// Keyboard shortcuts of the node table. The focus is on a row's link, so Enter opens the node.

import { shortcut } from '$lib/state/shortcuts.svelte';

const SCOPE = { scope: 'Nodes' };

/** Registers the shortcuts: j, k and the arrows move the focus. */
export function rowKeys(): void {
	const rows = () => [...document.querySelectorAll<HTMLElement>('tbody[data-node]')];
	const here = (all: HTMLElement[]) => all.findIndex((row) => row.contains(document.activeElement));

	function move(by: 1 | -1) {
		const all = rows();
		const at = here(all);
		const to = at < 0 ? 0 : Math.min(Math.max(at + by, 0), all.length - 1);
		all[to]?.querySelector<HTMLElement>('[data-row]')?.focus();
	}

	shortcut('j', 'Next node', () => move(1), SCOPE);
	shortcut('k', 'Previous node', () => move(-1), SCOPE);
	shortcut('ArrowDown', 'Next node', () => move(1), SCOPE);
	shortcut('ArrowUp', 'Previous node', () => move(-1), SCOPE);
}

// Keyboard shortcuts. A page registers its own while it is shown; the latest registration wins.
//
// Single-character shortcuts are ignored in text fields, behind dialogs, and when they are disabled (WCAG
// 2.1.4). Shortcuts with Ctrl or Cmd work everywhere.

import { untrack } from 'svelte';
import { prefs } from './prefs.svelte';

export type Shortcut = {
	/** `t`, `Shift+x`, `Mod+k`, `Delete`, or a sequence of two keys: `g o`. */
	keys: string;
	label: string;
	run: (event: KeyboardEvent) => void;
	/** The heading in the list of shortcuts. */
	scope: string;
};

/** The scope of shortcuts that work on every page. */
export const GLOBAL = 'Global';

/** The longest time between the two keys of a sequence. */
const SEQUENCE_MS = 1500;

const CHECKABLE = '[type="checkbox"], [type="radio"]';
const TYPING = `input:not(${CHECKABLE}), textarea, select, [contenteditable]:not([contenteditable="false"])`;
const PRESSABLE = `a, button, summary, ${CHECKABLE}, [role="menuitem"], [role="option"], [role="tab"]`;
const MOVING =
	'[type="radio"], [role="menu"], [role="listbox"], [role="tablist"], [role="radiogroup"]';
/** A closed dialog keeps the focus for a moment. */
const CLOSED = 'dialog:not([open])';

/** Returns the name of a key as used in `keys`. */
export function keyName(event: Pick<KeyboardEvent, 'key' | 'ctrlKey' | 'metaKey' | 'shiftKey'>) {
	const letter = event.key.length === 1;
	const key = letter ? event.key.toLowerCase() : event.key;
	if (event.ctrlKey || event.metaKey) return `Mod+${key}`;
	// `?` needs Shift on many keyboards, so Shift only counts for letters.
	return event.shiftKey && (!letter || /[a-z]/.test(key)) ? `Shift+${key}` : key;
}

/** Whether an element handles the key itself. */
export function handlesKey(target: EventTarget | null, key: string): boolean {
	if (key.startsWith('Mod+') || !(target instanceof Element)) return false;
	if (target.closest(CLOSED)) return false;
	if (target.closest(TYPING)) return true;
	if (key === 'Enter' || key === ' ') return target.closest(PRESSABLE) !== null;
	return key.startsWith('Arrow') && target.closest(MOVING) !== null;
}

const isCharacter = (key: string) => key.replace('Shift+', '').length === 1;

export class Shortcuts {
	#all = $state.raw<readonly Shortcut[]>([]);
	#first: { key: string; at: number } | null = null;

	/** The active shortcuts: the latest one for each key. */
	readonly active = $derived(
		this.#all.filter((one, at) => !this.#all.slice(at + 1).some((two) => two.keys === one.keys))
	);

	add(shortcut: Shortcut): () => void {
		// The layout registers its shortcuts after the page. Global ones are put first, so that a page can
		// override them.
		const first = shortcut.scope === GLOBAL;
		this.#all = first ? [shortcut, ...this.#all] : [...this.#all, shortcut];
		return () => {
			this.#all = this.#all.filter((one) => one !== shortcut);
		};
	}

	press(event: KeyboardEvent): void {
		if (event.defaultPrevented || event.isComposing || event.altKey) return;
		const key = keyName(event);
		const first = this.#first;
		this.#first = null;
		// For a field in a shadow tree, `event.target` is its host.
		const [target = null] = event.composedPath();
		if (handlesKey(target, key)) return;
		if (!key.startsWith('Mod+')) {
			if (isCharacter(key) && !prefs.shortcuts) return;
			if (document.querySelector('dialog[open]')) return;
		}
		const sequence =
			first && event.timeStamp - first.at < SEQUENCE_MS ? `${first.key} ${key}` : null;
		const found = this.#find(sequence) ?? this.#find(key);
		if (found) {
			event.preventDefault();
			found.run(event);
		} else if (this.active.some(({ keys }) => keys.startsWith(`${key} `))) {
			this.#first = { key, at: event.timeStamp };
		}
	}

	#find(keys: string | null): Shortcut | undefined {
		return this.active.find((one) => one.keys === keys);
	}
}

export const shortcuts = new Shortcuts();

/** Registers a shortcut while the calling component is mounted. */
export function shortcut(
	keys: string,
	label: string,
	run: Shortcut['run'],
	{ scope = 'This page' }: { scope?: string } = {}
): void {
	$effect(() => untrack(() => shortcuts.add({ keys, label, run, scope })));
}

import { GLOBAL, type Shortcut } from '$lib/state/shortcuts.svelte';

export type Group = { scope: string; list: { label: string; keys: string[] }[] };

/** Groups shortcuts by scope, the page's own first. Keys with the same action share a line. */
export function grouped(shortcuts: readonly Shortcut[]): Group[] {
	const groups: Group[] = [];
	for (const { scope, label, keys } of shortcuts) {
		let group = groups.find((one) => one.scope === scope);
		if (!group) groups.push((group = { scope, list: [] }));
		const line = group.list.find((one) => one.label === label);
		if (line) line.keys.push(keys);
		else group.list.push({ label, keys: [keys] });
	}
	return groups.sort((a, b) => Number(a.scope === GLOBAL) - Number(b.scope === GLOBAL));
}

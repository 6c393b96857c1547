/** The widths that the user can change on the Data page. The browser remembers them. */
import { store, stored } from '$lib/state/stored';

interface WidthRange {
	readonly initial: number;
	readonly min: number;
	readonly max: number;
	/** The change for one press of an arrow key. */
	readonly step: number;
}

export class Width {
	#value = $state(0);

	constructor(
		readonly name: string,
		readonly range: WidthRange
	) {
		this.#value = Number(stored(name)) || range.initial;
	}

	get value(): number {
		return this.#value;
	}
	set value(wanted: number) {
		this.#value = Math.round(Math.min(this.range.max, Math.max(this.range.min, wanted)));
		store(this.name, String(this.#value));
	}
}

/** The prefix tree, in pixels. */
export const treeWidth = new Width('tree-width', { initial: 280, min: 180, max: 640, step: 20 });

/** The key list while a key is open, in pixels. */
export const listWidth = new Width('list-width', { initial: 340, min: 240, max: 1_200, step: 20 });

/** The key column, as a percentage of the key and value columns together. */
export const keyShare = new Width('key-share', { initial: 55, min: 20, max: 85, step: 5 });

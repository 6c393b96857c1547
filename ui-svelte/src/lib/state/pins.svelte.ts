// The prefixes that the user has pinned in this browser.

import { percentEncode } from '$lib/api/client';
import { userData } from './user-data';

const NAME = 'pins';
const PINS_MAX = 20;

class Pins {
	/** Percent-encoded, in the order in which they were pinned. */
	#all = $state.raw<readonly string[]>([]);

	constructor() {
		void userData.opened.then(() => {
			this.#all = (userData.get('localStorage', NAME) ?? '').split(' ').filter(Boolean);
		});
	}

	get all(): readonly string[] {
		return this.#all;
	}

	has(prefix: Uint8Array): boolean {
		return this.#all.includes(percentEncode(prefix));
	}

	toggle(prefix: Uint8Array): void {
		const encoded = percentEncode(prefix);
		const others = this.#all.filter((pin) => pin !== encoded);
		this.#all = this.has(prefix) ? others : [...others, encoded].slice(-PINS_MAX);
		userData.set('localStorage', NAME, this.#all.join(' '));
	}
}

export const pins = new Pins();

import type { Consistency } from '$lib/api/kv';
import { store, stored } from './stored';

export const CHART_RANGES = ['1m', '5m', '15m', '1h', '6h', '24h'] as const;
export type ChartRange = (typeof CHART_RANGES)[number];

function oneOf<T extends string>(name: string, choices: readonly T[], otherwise: T): T {
	const found = stored(name);
	return choices.find((choice) => choice === found) ?? otherwise;
}

class Prefs {
	#readConsistency = $state(oneOf('read', ['linearizable', 'local'] as const, 'linearizable'));
	#shortcuts = $state(oneOf('shortcuts', ['on', 'off'] as const, 'on'));
	#chartRange = $state(oneOf('range', CHART_RANGES, '5m'));

	#notifications = $state(oneOf('notifications', ['on', 'off'] as const, 'off'));

	/** Whether this browser shows notifications of incidents. */
	get notifications(): boolean {
		return this.#notifications === 'on';
	}
	set notifications(value: boolean) {
		this.#notifications = value ? 'on' : 'off';
		store('notifications', this.#notifications);
	}

	#zone = $state(oneOf('zone', ['local', 'utc'] as const, 'local'));

	/** The time zone of all times: the browser's, or UTC. */
	get zone(): 'local' | 'utc' {
		return this.#zone;
	}
	set zone(value: 'local' | 'utc') {
		this.#zone = value;
		store('zone', value);
	}

	get readConsistency(): Consistency {
		return this.#readConsistency;
	}
	set readConsistency(value: Consistency) {
		this.#readConsistency = value;
		store('read', value);
	}

	/** Whether single-key shortcuts are enabled (WCAG 2.1.4). */
	get shortcuts(): boolean {
		return this.#shortcuts === 'on';
	}
	set shortcuts(value: boolean) {
		this.#shortcuts = value ? 'on' : 'off';
		store('shortcuts', this.#shortcuts);
	}

	get chartRange(): ChartRange {
		return this.#chartRange;
	}
	set chartRange(value: ChartRange) {
		this.#chartRange = value;
		store('range', value);
	}
}

export const prefs = new Prefs();

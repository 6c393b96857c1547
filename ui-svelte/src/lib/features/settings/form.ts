// The settings as the texts of a form, and the change that the form describes. Pure functions.

import { ApiError } from '$lib/api/client';
import type { Settings } from '$lib/api/settings';
import { COUNT, DURATION, SIZE, type Notation } from '$lib/format/exact';
import { sentence } from '$lib/format/sentence';

export type Limit = Exclude<keyof Settings, 'name' | 'archive_expected'>;
export type Form = Omit<Settings, Limit> & Record<Limit, string>;
export type FieldErrors = Partial<Record<keyof Settings, string>>;

export const LIMITS: Record<Limit, { label: string; hint: string; notation: Notation }> = {
	history_age_seconds: {
		label: 'History age',
		hint: 'Enter 0 to keep only the latest version of each key.',
		notation: DURATION
	},
	history_bytes: {
		label: 'History size',
		hint: 'Above this size, the oldest versions are deleted.',
		notation: SIZE
	},
	archive_retention_seconds: {
		label: 'Archive retention',
		hint: 'How far back you can restore, if the cluster has an archive.',
		notation: DURATION
	},
	key_bytes_max: {
		label: 'Maximum key size',
		hint: 'Applies to new keys. Existing keys can still be read.',
		notation: SIZE
	},
	value_bytes_max: {
		label: 'Maximum value size',
		hint: 'Applies to new values. Existing values can still be read.',
		notation: SIZE
	},
	idempotency_bytes: {
		label: 'Idempotency keys per user',
		hint: 'For users who may not write all keys. When full, new keys are refused.',
		notation: SIZE
	},
	leases_per_user: {
		label: 'Leases per user',
		hint: 'The maximum number of leases each user can hold.',
		notation: COUNT
	},
	voters: {
		label: 'Voters',
		hint: 'Additional nodes are standbys that take over when a voter fails.',
		notation: COUNT
	}
};

const LIMIT_NAMES = Object.keys(LIMITS) as Limit[];

export const HISTORY_LIMITS: readonly Limit[] = [
	'history_age_seconds',
	'history_bytes',
	'archive_retention_seconds'
];
export const OTHER_LIMITS = LIMIT_NAMES.filter((name) => !HISTORY_LIMITS.includes(name));

export function toForm(settings: Settings): Form {
	const texts = LIMIT_NAMES.map((name) => [name, LIMITS[name].notation.format(settings[name])]);
	return { ...settings, ...Object.fromEntries(texts) };
}

/** Returns the settings in which `form` differs from `saved`, and the errors of invalid texts. */
export function readForm(form: Form, saved: Settings) {
	const change: Partial<Settings> = {};
	const errors: FieldErrors = {};

	if (form.name !== saved.name) change.name = form.name;
	if (form.archive_expected !== saved.archive_expected) {
		change.archive_expected = form.archive_expected;
	}

	for (const name of LIMIT_NAMES) {
		const { notation } = LIMITS[name];
		// An untouched value is not parsed: it may be too large for a number to hold exactly.
		if (form[name] === notation.format(saved[name])) continue;

		const value = notation.parse(form[name]);
		if (value === null) errors[name] = notation.expected;
		else if (value !== saved[name]) change[name] = value;
	}
	return { change, errors };
}

/** Describes each limit of the history that `change` lowers: `History age: from 7 d to 12 h`. */
export function historyCuts(change: Partial<Settings>, current: Settings): string[] {
	const cuts: string[] = [];
	for (const name of HISTORY_LIMITS) {
		const value = change[name];
		if (value === undefined || value >= current[name]) continue;

		const { label, notation } = LIMITS[name];
		cuts.push(`${label}: from ${notation.format(current[name])} to ${notation.format(value)}`);
	}
	return cuts;
}

/** Whether `change` deletes history, or takes votes away. */
export function isRisky(change: Partial<Settings>, current: Settings): boolean {
	return historyCuts(change, current).length > 0 || (change.voters ?? Infinity) < current.voters;
}

/** How many of `voters` may fail without stopping writes. */
export const failuresTolerated = (voters: number) => Math.floor((voters - 1) / 2);

/** Assigns the rejection of one setting to its field; null for any other error. */
export function fieldErrorOf(error: unknown): FieldErrors | null {
	const { setting, rule } = error instanceof ApiError ? error.details : {};
	const name = ['name', ...LIMIT_NAMES].find((field) => field === setting);
	return name === undefined ? null : { [name]: `${sentence(String(rule))}.` };
}

// Sizes, durations and counts in form fields. Parsing a formatted value returns the same number.

import { count } from './count';

/** How one kind of quantity is written. */
export interface Notation {
	/** Formats a value with the largest unit that divides it. */
	format(value: number): string;
	/** Parses a text to the nearest whole number; null if it is invalid. */
	parse(text: string): number | null;
	/** The error message for an invalid text. */
	expected: string;
}

/** Units with their factors, the largest first. */
type Units = Record<string, number>;

const SIZE_UNITS: Units = {
	TiB: 2 ** 40,
	TB: 1e12,
	GiB: 2 ** 30,
	GB: 1e9,
	MiB: 2 ** 20,
	MB: 1e6,
	KiB: 2 ** 10,
	KB: 1e3,
	B: 1
};
const TIME_UNITS: Units = { d: 86_400, h: 3_600, min: 60, s: 1 };

/** A number and its unit. Commas only separate thousands, so that `1,5 GB` is not read as 15 GB. */
const QUANTITY = /^((?:\d+|[1-9]\d{0,2}(?:,\d{3})+)(?:\.\d+)?)\s*([a-z]*)$/i;

function format(value: number, units: Units): string {
	if (value === 0) return '0';

	for (const [name, factor] of Object.entries(units)) {
		if (value % factor === 0) return `${count(value / factor)} ${name}`;
	}
	return count(value);
}

/** Formats a size as people type it, with one decimal if that is exact: `1.5 GB`. */
function formatSize(bytes: number): string {
	const isExact = (factor: number) => bytes >= factor && (bytes * 10) % factor === 0;
	const [name, factor] = Object.entries(SIZE_UNITS).find(([, factor]) => isExact(factor)) ?? [];
	const hasDecimal = factor !== undefined && bytes % factor !== 0 && bytes / factor < 100;
	return hasDecimal ? `${bytes / factor} ${name}` : format(bytes, SIZE_UNITS);
}

function parse(text: string, units: Units): number | null {
	if (text.trim() === '0') return 0;

	const [, digits, typedUnit] = QUANTITY.exec(text.trim().toLowerCase()) ?? [];
	const unit = Object.entries(units).find(([name]) => name.toLowerCase() === typedUnit);
	if (digits === undefined || unit === undefined) return null;

	const [, factor] = unit;
	const value = Math.round(Number(digits.replaceAll(',', '')) * factor);
	return Number.isSafeInteger(value) ? value : null;
}

/** Bytes: `64 KiB`, `1.5 GB`, `4096`. */
export const SIZE: Notation = {
	format: formatSize,
	parse: (text) => parse(text, { ...SIZE_UNITS, '': 1 }),
	expected: 'Enter a size such as 4096, 64 KiB or 1.5 GB.'
};

/** Seconds: `90 min`, `7 d`. Only 0 needs no unit. */
export const DURATION: Notation = {
	format: (seconds) => format(seconds, TIME_UNITS),
	parse: (text) => parse(text, { ...TIME_UNITS, m: 60 }),
	expected: 'Enter a duration such as 30 s, 90 min, 12 h or 7 d.'
};

/** A number of things: `100,000`. */
export const COUNT: Notation = {
	format: count,
	parse: (text) => (text.includes('.') ? null : parse(text, { '': 1 })),
	expected: 'Enter a whole number.'
};

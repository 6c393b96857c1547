// Parses a log line into its target, message and fields. Nodes write
// `2026-01-02T03:04:05.678901Z  INFO target: message key=value`, or the same as JSON. Any other line, such as
// a panic, is a message as a whole.

import { clockTime } from '$lib/format/time';

export interface Parts {
	target: string | null;
	message: string;
	fields: [name: string, value: string][];
}

const PREFIX = /^\d{4}-\d\d-\d\dT[\d:.]+Z\s+(?:TRACE|DEBUG|INFO|WARN|ERROR)\s+/;
const TARGET = /^([A-Za-z_]\w*(?:::\w+)*): /;
const FIELD = /\s([A-Za-z_][\w.]*)=("(?:[^"\\]|\\.)*"|[^\s"]\S*)$/;

/** The most fields to parse; any others stay in the message. */
const FIELDS_MAX = 32;

export function readLine(text: string): Parts {
	return (text.startsWith('{') && ofObject(text)) || ofText(text);
}

function ofText(text: string): Parts {
	const prefix = PREFIX.exec(text);
	if (!prefix) return { target: null, message: text, fields: [] };
	let message = text.slice(prefix[0].length);
	const target = TARGET.exec(message);
	if (target) message = message.slice(target[0].length);
	const fields: Parts['fields'] = [];
	// From the end, since the message may contain text that looks like a field.
	for (let field = FIELD.exec(message); field && fields.length < FIELDS_MAX;) {
		fields.unshift([field[1] ?? '', unquote(field[2] ?? '')]);
		message = message.slice(0, field.index);
		field = FIELD.exec(message);
	}
	return { target: target?.[1] ?? null, message, fields };
}

/** Removes quotes that are not needed. */
function unquote(value: string): string {
	return /^"[^"\\\s]+"$/.test(value) ? value.slice(1, -1) : value;
}

function ofObject(line: string): Parts | null {
	let object: unknown;
	try {
		object = JSON.parse(line);
	} catch {
		return null;
	}
	if (!isRecord(object)) return null;
	const { timestamp, level, target, fields, message, ...rest } = object;
	// Without a time and a level it is not a log line, but other output.
	if (typeof timestamp !== 'string' && typeof level !== 'string') return null;
	const named = isRecord(fields) ? { ...fields, ...rest } : rest;
	const { message: text = message, ...others } = named as Record<string, unknown>;
	return {
		target: typeof target === 'string' ? target : null,
		message: text === undefined ? '' : toText(text),
		fields: Object.entries(others).map(([name, value]) => [name, toText(value)])
	};
}

function isRecord(value: unknown): value is Record<string, unknown> {
	return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function toText(value: unknown): string {
	return typeof value === 'string' ? value : JSON.stringify(value);
}

/** Splits a text into pieces and marks those that match the search, case-insensitive. */
export function highlight(text: string, search: string): { text: string; hit: boolean }[] {
	if (search === '') return [{ text, hit: false }];
	const [low, wanted] = [text.toLowerCase(), search.toLowerCase()];
	// Some letters change their length in lower case, and then the positions differ.
	if (low.length !== text.length) return [{ text, hit: false }];
	const pieces: { text: string; hit: boolean }[] = [];
	let from = 0;
	for (let at = low.indexOf(wanted); at >= 0; at = low.indexOf(wanted, from)) {
		if (at > from) pieces.push({ text: text.slice(from, at), hit: false });
		from = at + wanted.length;
		pieces.push({ text: text.slice(at, from), hit: true });
	}
	if (from < text.length) pieces.push({ text: text.slice(from), hit: false });
	return pieces;
}

const THREE = new Intl.NumberFormat('en', { minimumIntegerDigits: 3, useGrouping: false });

/** Formats a time with milliseconds: `14:30:21.042`. */
export function lineTime(ms: number): string {
	return `${clockTime(ms)}.${THREE.format(ms % 1000)}`;
}

// Permissions as text, one per line or separated by commas: `read config/` (a prefix), `write =lock`
// (one key), `read` (all keys), `monitor`, `operator`, `admin`. A key that could be misread is quoted.

import type { Permission } from '$lib/api/access';

const ALLOWS = ['read', 'write', 'monitor', 'operator', 'admin'] as const;

/** A permission at the start of a text: its name, `=` for one key, and the key or the prefix. */
const PERMISSION = /^([^\s,]+)(?:\s+(=?)("(?:[^"\\]|\\.)*"|[^\s,]+))?\s*(?:,\s*|$)/;

const allowOf = (word: string) => ALLOWS.find((allow) => allow === word);

/** Whether a key needs no quotes: it is visible, and looks like no other part of a permission. */
const isPlain = (key: string) =>
	/^[^\s\p{C},"'“”=][^\s\p{C},]*$/u.test(key) && !key.endsWith('*') && !allowOf(key);

const quoted = (key: string) => (isPlain(key) ? key : JSON.stringify(key));

/** Returns the text of a permission. A range or a binary key is shown, but cannot be edited. */
export function toLine(permission: Permission): string {
	const { allow, key, prefix, start, end, key_encoding: encoding } = permission;
	const suffix = encoding ? ` (${encoding})` : '';
	if (key !== undefined) return `${allow} =${quoted(key)}${suffix}`;
	if (prefix) return `${allow} ${quoted(prefix)}${suffix}`;
	if (start !== undefined || end !== undefined) {
		return `${allow} ${start ?? ''}..${end ?? ''}${suffix}`;
	}
	return allow;
}

/** Whether the text of a permission stands for the same permission. */
export function isEditable({ start, end, key_encoding }: Permission): boolean {
	return start === undefined && end === undefined && key_encoding === undefined;
}

/** Parses a text; returns the permissions, or a sentence about the first one that is invalid. */
export function parseLines(text: string): Permission[] | string {
	const permissions: Permission[] = [];
	for (const line of text.split('\n')) {
		for (let rest = line.trim(); rest !== '';) {
			const [whole, word = '', mark, keys] = PERMISSION.exec(rest) ?? [];
			if (whole === undefined) {
				return `“${rest}” is not one permission. Put a prefix with spaces in double quotes`;
			}

			const permission = permissionOf(word, mark === '=', keys);
			if (typeof permission === 'string') return permission;
			permissions.push(permission);
			rest = rest.slice(whole.length);
		}
	}
	return permissions;
}

function permissionOf(word: string, isOneKey: boolean, keys?: string): Permission | string {
	const allow = allowOf(word);
	if (allow === undefined) return `“${word}” is not read, write, monitor, operator or admin`;
	if (keys === undefined) return { allow };
	if (allow !== 'read' && allow !== 'write') return `“${allow}” takes no key or prefix`;

	const name = isPlain(keys) ? keys : unquoted(keys);
	if (name === null) return `If you mean “${keys}” literally, put it in double quotes`;
	return isOneKey ? { allow, key: name } : { allow, prefix: name };
}

function unquoted(text: string): string | null {
	try {
		return text.startsWith('"') ? (JSON.parse(text) as string) : null;
	} catch {
		return null;
	}
}

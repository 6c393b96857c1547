// Permissions as text, separated by commas or line breaks: `read shop/*` or `read shop/` (a prefix),
// `write =lock` (one key), `read a..m` (a range), `read *` (all keys), `monitor`, `operator`, `admin`.

import type { Permission } from '$lib/api/access';
import { decodeText, toBase64 } from '$lib/api/base64';
import { asText } from '$lib/format/key';
import { formatKey, parseKey, parsePrefix } from '$lib/keys/notation';
import type { Bytes } from '$lib/keys/range';

const ALLOWS = ['read', 'write', 'monitor', 'operator', 'admin'] as const;

type Keys = Omit<Permission, 'allow'>;
/** The parsed fields of `Keys`. A string says why one is invalid. */
type Fields = Partial<Record<'key' | 'prefix' | 'start' | 'end', Bytes | string>>;

const allowOf = (word?: string) => ALLOWS.find((allow) => allow === word);
const takesKeys = (allow: string) => allow === 'read' || allow === 'write';

/** Whether a range looks as if it stayed in a folder, as `app/a..m` does, but does not. */
function leavesItsFolder(start: string, end: string): boolean {
	const folderOf = (key: string) => key.slice(0, key.lastIndexOf('/') + 1);
	const [one, other] = [folderOf(start), folderOf(end)];
	return one !== other && (one.startsWith(other) || other.startsWith(one));
}

/** Returns the text of a permission, which `parseLines` reads back. */
export function toLine({ allow, key, prefix, start, end, key_encoding }: Permission): string {
	const format = (text = '') => formatKey(decodeText(text, key_encoding));

	if (!takesKeys(allow)) return allow;
	if (key !== undefined) return `${allow} =${format(key)}`;
	if (!start && !end) return `${allow} ${format(prefix)}*`;

	const range = `${format(start).replace(/\.$/, '\\x2e')}..${format(end)}`;
	return `${allow} ${leavesItsFolder(format(start), format(end)) ? range.replaceAll('/', '\\x2f') : range}`;
}

/**
 * Parses a text; returns the permissions, or a sentence about the first one that is invalid.
 *
 * `read` or `write` alone is for all keys, but only in a list without white space: in
 * `read, write shop/`, it could be meant for `shop/`.
 */
export function parseLines(text: string): Permission[] | string {
	const items = text.split(/[,\n]/).map((item) => item.split(/[ \t\r\f]/).filter(Boolean));
	const needsKeys = /\s/.test(text);

	const permissions: Permission[] = [];
	for (const words of items.filter((words) => words.length > 0)) {
		const permission = permissionOf(words, needsKeys);
		if (typeof permission === 'string') return permission;
		permissions.push(permission);
	}
	return permissions;
}

function permissionOf(words: string[], needsKeys: boolean): Permission | string {
	const [name, typedKeys] = words;
	const allow = allowOf(name);
	if (allow === undefined) return `"${name}" is not read, write, monitor, operator or admin`;

	if (typedKeys === undefined) {
		if (!needsKeys || !takesKeys(allow)) return { allow };
		return `"${allow}" names no keys: add a prefix, or write "${allow} *" for all keys`;
	}
	if (words.length > 2 || !takesKeys(allow) || allowOf(typedKeys)) {
		return `"${words.join(' ')}" is not one permission: separate permissions with commas, and write a space in a key as \\x20`;
	}

	const keys = encode(fieldsOf(typedKeys));
	return typeof keys === 'string' ? keys : { allow, ...keys };
}

function fieldsOf(text: string): Fields {
	if (text === '*') return {};
	if (text.startsWith('=')) return { key: parseKey(text.slice(1)) };

	const dots = text.indexOf('..');
	if (dots === -1 || text === '..') return { prefix: parsePrefix(text) };

	const start = text.slice(0, dots);
	const end = text.slice(dots + 2);
	if (leavesItsFolder(start, end)) {
		return {
			end: `"${text}" reaches outside its folder: write the folder at both ends, as in app/a..app/m. If you mean it, write each / as \\x2f`
		};
	}
	return { ...(start && { start: parseKey(start) }), ...(end && { end: parseKey(end) }) };
}

/** Returns `fields` as the API takes them, with one encoding for all; or else the first error. */
function encode(fields: Fields): Keys | string {
	const parsed: [string, Bytes][] = [];
	for (const [name, value] of Object.entries(fields)) {
		if (typeof value === 'string') return value;
		parsed.push([name, value]);
	}

	const isText = parsed.every(([, bytes]) => asText(bytes) !== null);
	const texts = parsed.map(([name, bytes]) => [name, isText ? asText(bytes) : toBase64(bytes)]);
	return { ...Object.fromEntries(texts), ...(!isText && { key_encoding: 'base64' }) };
}

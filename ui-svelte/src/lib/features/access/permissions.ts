// Permissions as lines of text: `read config/` (a prefix), `write =lock` (one key), `read` (all keys),
// `monitor`, `operator`, `admin`.

import type { Permission } from '$lib/api/access';

/** Returns the line of a permission. A range or a binary key is shown, but cannot be edited. */
export function toLine(permission: Permission): string {
	const { allow, key, prefix, start, end, key_encoding: encoding } = permission;
	const suffix = encoding ? ` (${encoding})` : '';
	if (key !== undefined) return `${allow} =${key}${suffix}`;
	if (prefix !== undefined) return `${allow} ${prefix}${suffix}`;
	if (start !== undefined || end !== undefined) {
		return `${allow} ${start ?? ''}..${end ?? ''}${suffix}`;
	}
	return allow;
}

/** Whether the line of a permission stands for the same permission. */
export function isEditable({ start, end, key_encoding, prefix }: Permission): boolean {
	const plain = start === undefined && end === undefined && key_encoding === undefined;
	return plain && !prefix?.startsWith('=');
}

/** Parses lines; returns the permissions, or a sentence about the first line that is invalid. */
export function parseLines(text: string): Permission[] | string {
	const permissions: Permission[] = [];
	for (const line of text.split('\n').filter((line) => line.trim() !== '')) {
		const space = line.indexOf(' ');
		const allow = (space < 0 ? line : line.slice(0, space)).trim();
		const keys = space < 0 ? '' : line.slice(space + 1);
		if (allow === 'monitor' || allow === 'operator' || allow === 'admin') {
			if (keys.trim() !== '') return `“${allow}” takes no key or prefix`;
			permissions.push({ allow });
		} else if (allow === 'read' || allow === 'write') {
			if (keys === '') permissions.push({ allow });
			else if (keys.startsWith('=')) permissions.push({ allow, key: keys.slice(1) });
			else permissions.push({ allow, prefix: keys });
		} else {
			return `“${allow}” is not read, write, monitor, operator or admin`;
		}
	}
	return permissions;
}

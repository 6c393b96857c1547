import { expect, it } from 'vitest';
import { isEditable, parseLines, toLine } from './permissions';

it('parses the lines that it writes', () => {
	const lines = ['read', 'read config/', 'write =lock', 'monitor', 'operator', 'admin'];
	const permissions = parseLines(lines.join('\n'));
	if (typeof permissions === 'string') throw new Error(permissions);
	expect(permissions.map(toLine)).toEqual(lines);
	expect(permissions.every(isEditable)).toBe(true);
	expect(permissions[1]).toEqual({ allow: 'read', prefix: 'config/' });
	expect(permissions[2]).toEqual({ allow: 'write', key: 'lock' });
});

it('explains an invalid line', () => {
	expect(parseLines('read a\nall')).toContain('“all”');
	expect(parseLines('admin a')).toContain('no key');
});

it('does not edit ranges and binary keys', () => {
	expect(isEditable({ allow: 'read', start: 'a', end: 'c' })).toBe(false);
	expect(isEditable({ allow: 'read', prefix: '/w==', key_encoding: 'base64' })).toBe(false);
	expect(toLine({ allow: 'read', start: 'a', end: 'c' })).toBe('read a..c');
});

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

it.each(['read shop/, write shop/', ' read shop/ \r\nwrite  shop/ ', 'read shop/,\nwrite "shop/"'])(
	'reads %j as it was meant',
	(text) => {
		expect(parseLines(text)).toEqual(
			['read', 'write'].map((allow) => ({ allow, prefix: 'shop/' }))
		);
	}
);

it.each([
	'read write',
	'read a/ write a/',
	'read a/, b/',
	'read a/*',
	"read 'a/'",
	'read a\u200b',
	'read ='
])('refuses %j', (text) => expect(parseLines(text)).toBeTypeOf('string'));

it('parses a list of any keys as it prints it', () => {
	const parts = ['', ' ', ',', '"', '=', '\\', '*', '\n', 'a/', 'write'];
	const keys = parts.flatMap((a) => parts.flatMap((b) => parts.map((c) => a + b + c)));
	for (const key of keys.filter(Boolean)) {
		const permissions = [
			{ allow: 'read', prefix: key },
			{ allow: 'write', key }
		] as const;
		expect(parseLines(permissions.map(toLine).join(', '))).toEqual(permissions);
	}
});

import { expect, it } from 'vitest';
import { canHighlight, guessSyntax } from './syntax';

it.each([
	['{"a":', 'JSON'],
	['# comment\nserver:\n  port: 80', 'YAML'],
	['---\r\n- a\r\n', 'YAML'],
	['[server]\nhost = "a"', 'TOML'],
	['port = 80', 'TOML'],
	['[server]\nhost = a', null],
	['error: disk full', null],
	['http://a\nhttp://b', null],
	['-----BEGIN CERTIFICATE-----', null],
	['', null]
])('the syntax of %j is %s', (text, syntax) => expect(guessSyntax(text)).toBe(syntax));

it.each([
	['[', false],
	['{"a":', false],
	['- ', false],
	['[{}],', true],
	['- a\n', true],
	['-', true]
])('whether 12,000 times %j is highlighted: %s', (part, expected) => {
	expect(canHighlight(part.repeat(12_000))).toBe(expected);
});

// @vitest-environment jsdom
import { describe, expect, it } from 'vitest';
import { asText, toBytes } from '$lib/format/key';
import { Draft } from './draft.svelte';

const KEY = toBytes('config');

const textOf = (draft: Draft) => {
	const now = draft.bytes();
	return now.ok ? asText(now.bytes) : null;
};

describe('a draft of JSON', () => {
	it('is edited with indentation and saved without it, as it was', () => {
		const draft = new Draft(7, toBytes('{"a":1,"big":12345678901234567890}'));
		expect(draft.text).toBe('{\n  "a": 1,\n  "big": 12345678901234567890\n}');
		expect([textOf(draft), draft.changed]).toEqual(['{"a":1,"big":12345678901234567890}', false]);
		draft.text = draft.text.replace('1,', '2,');
		expect([textOf(draft), draft.changed]).toEqual(['{"a":2,"big":12345678901234567890}', true]);
	});

	it.each(['{"a": 1}', '{"a":1}\n', '{\n\t"a": 1\n}\n', '{\r\n    "a": [1]\r\n}', '[a]\nb = 1\n'])(
		'keeps the layout of %j',
		async (value) => {
			const draft = new Draft(7, toBytes(value));
			draft.text = draft.text.replace('1', '2');
			expect([textOf(draft), await draft.checkSyntax(KEY)]).toEqual([
				value.replace('1', '2'),
				true
			]);
		}
	);

	it.each(['[section]', '[[table]]', '[2026-01-01] started', '{{name}}'])('is not %j', (text) => {
		const draft = new Draft(null, new Uint8Array());
		draft.text = text;
		expect(draft.syntax(KEY)).toBeNull();
	});

	it('is edited as it is if it is nested too deeply to indent', () => {
		const value = '['.repeat(12_000) + ']'.repeat(12_000);
		const draft = new Draft(7, toBytes(value));
		expect([draft.text.length, draft.changed]).toEqual([value.length, false]);
	});

	it('is edited as hex if it has control characters', () => {
		expect(new Draft(7, Uint8Array.of(8, 1, 0)).mode).toBe('hex');
	});

	it('survives a reload', () => {
		const draft = new Draft(7, toBytes('{"a":1}'));
		draft.text = '{"a": 2}';
		const again = Draft.restore(JSON.parse(JSON.stringify(draft.saved())));
		expect([again.base, again.text, again.changed, again.restored]).toEqual([
			7,
			'{"a": 2}',
			true,
			true
		]);
		expect(again.original).toEqual(draft.original);
	});
});

it.each([
	['a', '{"a":1}', '{\n"a":}', 2],
	['a', '{"a":1}', 'no longer JSON', 1],
	['a', '', 'plain {text', undefined],
	['a.json', '', 'plain', 1],
	['a.yml', '', 'a: 1\na: 2', 2],
	['a.yaml', '', 'a: 1\nhost: *.example.com', 2],
	['a.yaml', '', '{a: &x 1, b: *x}\n---\nc: !Ref d', undefined],
	['a', 'a:\n  b: 1', 'a:\n\tb: 1', 2],
	['a', 'to: a: b\ncc: c', 'to: a: b\ncc: d', undefined]
])('editing %s from %j to %j reports line %s', async (key, before, after, line) => {
	const draft = new Draft(7, toBytes(before));
	draft.text = after;
	expect(await draft.checkSyntax(toBytes(key))).toBe(line === undefined);
	expect(draft.failedCheck?.error?.line).toBe(line);
});

it.each(['a\r\nb\r\n', 'a\r\nb\n', 'a\r\r\n', 'a\rb'])(
	'the line endings of %j are kept',
	(value) => {
		const draft = new Draft(7, toBytes(value));
		draft.setMode('hex');
		draft.setMode('text');
		expect(textOf(Draft.restore(draft.saved()))).toBe(value);
	}
);

// @vitest-environment jsdom
import { describe, expect, it } from 'vitest';
import { asText, toBytes } from '$lib/format/key';
import { Draft, type DraftFields } from './draft.svelte';

function draftOf(value: string | Uint8Array, name = 'config', lease: string | null = null): Draft {
	const key = toBytes(name);
	const bytes = typeof value === 'string' ? toBytes(value) : value;
	const revisions = { create_revision: 7, mod_revision: 7, version: 1 };
	return Draft.of(key, { key, value: bytes, size: bytes.length, lease, ...revisions }, bytes);
}

const textOf = ({ bytes }: Draft) => (bytes.ok ? asText(bytes.bytes) : null);
const reloaded = ({ fields }: Draft) =>
	new Draft(JSON.parse(JSON.stringify(fields)) as DraftFields);

describe('a draft of JSON', () => {
	it('is saved as it was typed', () => {
		const draft = draftOf('{}');
		expect([draft.fields.text, draft.changed]).toEqual(['{}', false]);
		draft.fields.text = '{\n  "a": 1\n}';
		expect([textOf(draft), draft.changed]).toEqual(['{\n  "a": 1\n}', true]);
	});

	it('is indented and minified on request, without changing its tokens', () => {
		const draft = draftOf('{"a":1,"big":12345678901234567890}\n');
		draft.layOut('indented');
		expect(textOf(draft)).toBe('{\n  "a": 1,\n  "big": 12345678901234567890\n}\n');
		draft.layOut('minified');
		expect(draft.changed).toBe(false);
	});

	it.each(['{"a": 1}', '{"a":1}\n', '{\n\t"a": 1\n}\n', '{\r\n    "a": [1]\r\n}', '[a]\nb = 1\n'])(
		'keeps the layout of %j',
		async (value) => {
			const draft = draftOf(value);
			draft.fields.text = draft.fields.text.replace('1', '2');
			expect([textOf(draft), await draft.checkSyntax()]).toEqual([value.replace('1', '2'), true]);
		}
	);

	it.each(['[section]', '[[table]]', '[2026-01-01] started', '{{name}}'])('is not %j', (text) => {
		const draft = Draft.of(toBytes('config'));
		draft.fields.text = text;
		expect(draft.syntax).toBeNull();
	});
});

describe('a binary draft', () => {
	it('is edited as hex, also after a visit to the file chooser', () => {
		const draft = draftOf(Uint8Array.of(0xff, 1, 0));
		expect(draft.mode).toBe('hex');
		draft.setMode('file');
		expect(draft.setMode('text')).toContain('not valid UTF-8');
		expect([draft.mode, draft.changed]).toEqual(['hex', false]);
	});

	it('stays hex while its digits are incomplete', () => {
		const draft = draftOf(Uint8Array.of(0xff));
		draft.fields.text = '41 42 4';
		expect(draft.setMode('text')).not.toBeNull();
		expect([draft.mode, draft.fields.text]).toEqual(['hex', '41 42 4']);
	});

	it('keeps the edits of a file after another visit to the file chooser', () => {
		const draft = draftOf(Uint8Array.of(0xff));
		draft.setMode('file');
		draft.chooseFile('a.txt', Uint8Array.of(0x61));
		draft.setMode('text');
		draft.fields.text = 'edited';
		draft.setMode('file');
		draft.setMode('text');
		expect(textOf(draft)).toBe('edited');
	});

	it('survives a reload with its file, its time to live and the expiry of its key', () => {
		const draft = draftOf(Uint8Array.of(0xff), 'a\n', 'a1');
		draft.setMode('file');
		draft.chooseFile('logo.png', Uint8Array.of(0xfe, 0));
		draft.fields.ttl = '60';

		const again = reloaded(draft);
		expect(again.content()).toEqual(draft.content());
		expect([again.fields.base, again.fields.expiring]).toEqual([7, true]);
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
	const draft = draftOf(before, key);
	draft.fields.text = after;
	expect(await draft.checkSyntax()).toBe(line === undefined);
	expect(draft.failedCheck?.error?.line).toBe(line);
});

it.each(['a\r\nb\r\n', 'a\r\nb\n', 'a\r\r\n', 'a\rb'])(
	'the line endings of %j are kept',
	(value) => {
		const draft = draftOf(value);
		draft.setMode('hex');
		draft.setMode('text');
		expect(textOf(reloaded(draft))).toBe(value);
	}
);

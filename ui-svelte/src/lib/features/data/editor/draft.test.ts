// @vitest-environment jsdom
import { describe, expect, it } from 'vitest';
import { asText, toBytes } from '$lib/format/key';
import { Draft } from './draft.svelte';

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
		(value) => {
			const draft = new Draft(7, toBytes(value));
			draft.text = draft.text.replace('1', '2');
			expect([textOf(draft), draft.jsonError]).toEqual([value.replace('1', '2'), null]);
		}
	);

	it.each(['[section]', '[[table]]', '[2026-01-01] started', '{{name}}'])('is not %j', (text) => {
		const draft = new Draft(null, new Uint8Array());
		draft.text = text;
		expect(draft.jsonError).toBeNull();
	});

	it('is edited as hex if it has control characters', () => {
		expect(new Draft(7, Uint8Array.of(8, 1, 0)).mode).toBe('hex');
	});

	it('reports the first error', () => {
		const draft = new Draft(7, toBytes('{"a":1}'));
		draft.text = '{"a":}';
		expect(draft.jsonError?.at).toBe(5);
		draft.text = 'no longer JSON';
		expect(draft.jsonError).not.toBeNull();
		expect(new Draft(null, toBytes('plain {text')).jsonError).toBeNull();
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

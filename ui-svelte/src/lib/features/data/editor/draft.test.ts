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

	it('keeps its own layout if it had one', () => {
		const draft = new Draft(7, toBytes('{"a": 1}'));
		expect(textOf(draft)).toBe('{"a": 1}');
		draft.text = '{\n  "a": 2\n}';
		expect(textOf(draft)).toBe('{\n  "a": 2\n}');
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

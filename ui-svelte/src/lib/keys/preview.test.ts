import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { differencePreview, valuePreview } from './preview';

const entry = (value: Uint8Array, size = value.length) => ({
	key: toBytes('k'),
	value,
	size,
	create_revision: 1,
	mod_revision: 1,
	version: 1,
	lease: null
});

describe('a row of the key list', () => {
	it('shows the start of the value as text or digits, with an ellipsis if there is more', () => {
		expect(valuePreview(entry(toBytes('a\n  b')))).toBe('a b');
		expect(valuePreview(entry(toBytes('abc'), 900))).toBe('abc…');
		expect(valuePreview(entry(toBytes('')))).toBe('(empty)');
		expect(valuePreview(entry(Uint8Array.of(0xff, 0)))).toBe('0xff 00');
		expect(valuePreview(entry(toBytes('\x00\x05nginx\x12a\x07Zürich')))).toBe(
			'(binary) nginx · Zürich'
		);
		expect(valuePreview(entry(new Uint8Array(20).fill(0xff)))).toMatch(/ff …$/);
		expect(valuePreview(entry(toBytes('é'.repeat(99))))).toBe(`${'é'.repeat(80)}…`);
		expect(valuePreview(entry(toBytes(`x${'é'.repeat(99)}`)))).toBe(`x${'é'.repeat(79)}…`);
		expect(valuePreview({ ...entry(toBytes('a')), value: null })).toBe('');
	});
});

it('shows a long value from shortly before it differs from another', () => {
	const preview = (one: string, other: string) =>
		differencePreview(entry(toBytes(one)), entry(toBytes(other)));
	const long = 'é'.repeat(200);
	expect(preview('old', 'new')).toBe('old');
	expect(preview(`${long}=old`, `${long}=new`)).toBe(`…${'é'.repeat(12)}=old`);
	expect(preview(long, `${long}more`)).toBe(`…${'é'.repeat(12)}`);
	expect(preview(long, long)).toBe(`${'é'.repeat(80)}…`);
	expect(differencePreview(entry(toBytes('a')), null)).toBe('a');
});

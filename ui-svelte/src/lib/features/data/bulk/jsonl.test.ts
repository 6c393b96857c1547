import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { BATCH_BYTES, BATCH_KEYS, Batcher, Lines, parseLine, type ImportEntry } from './jsonl';

const entry = (key: string, value = ''): ImportEntry => ({
	key: toBytes(key),
	value: toBytes(value)
});

describe('a line of JSON', () => {
	it('is an entry of text or base64; other fields are ignored', () => {
		expect(parseLine('{"key":"a/ü","value":"","mod_revision":3,"version":1}')).toEqual({
			kind: 'entry',
			entry: entry('a/ü')
		});
		const line = '{"key":"/w==","key_encoding":"base64","value":"AP8=","encoding":"base64"}\r';
		expect(parseLine(line)).toEqual({
			kind: 'entry',
			entry: { key: Uint8Array.of(255), value: Uint8Array.of(0, 255) }
		});
		expect(parseLine('  ')).toEqual({ kind: 'blank' });
	});

	it('is invalid with a reason', () => {
		const reasons: [string, string][] = [
			['{"key":"a"', 'is not valid JSON'],
			['["a","b"]', 'is not a JSON object'],
			['null', 'is not a JSON object'],
			['{"value":"b"}', 'has no “key”'],
			['{"key":"a"}', 'has no “value”'],
			['{"key":"","value":"b"}', 'has an empty key'],
			['{"key":"a","value":1}', 'has a “value” that is not a string'],
			['{"key":"a","value":"?","encoding":"base64"}', 'has a “value” that is not base64'],
			['{"key":"a","value":"b","encoding":"hex"}', 'has an unknown “encoding”'],
			['{"key":"\\ud800","value":"b"}', 'has a “key” with an unpaired surrogate']
		];
		for (const [line, reason] of reasons)
			expect(parseLine(line)).toEqual({ kind: 'invalid', reason });
	});
});

describe('batches', () => {
	it('hold as many entries as a transaction allows, in order', () => {
		const batcher = new Batcher();
		const batches: (readonly ImportEntry[])[] = [];
		for (let i = 0; i < BATCH_KEYS * 2 + 1; i += 1) {
			const full = batcher.add(entry(`k${i}`));
			if (full) batches.push(full);
		}
		batches.push(batcher.take());
		expect(batches.map((batch) => batch.length)).toEqual([BATCH_KEYS, BATCH_KEYS, 1]);
		expect(batches.flat().map((one) => one.key.length > 0)).not.toContain(false);
	});

	it('end before a duplicate key, and before they are too large', () => {
		const batcher = new Batcher();
		expect(batcher.add(entry('a', '1'))).toBeNull();
		expect(batcher.add(entry('a', '2'))).toEqual([entry('a', '1')]);
		const large = { key: toBytes('b'), value: new Uint8Array(BATCH_BYTES) };
		expect(batcher.add(large)).toEqual([entry('a', '2')]);
		expect(batcher.add(entry('c'))).toEqual([large]);
		expect(batcher.take()).toEqual([entry('c')]);
		expect(batcher.take()).toEqual([]);
	});
});

describe('lines', () => {
	it('are assembled from chunks', () => {
		const lines = new Lines();
		expect(lines.add('a\nb')).toEqual(['a']);
		expect(lines.add('c\n\nd')).toEqual(['bc', '']);
		expect(lines.end()).toEqual(['d']);
		expect(lines.end()).toEqual([]);
	});
});

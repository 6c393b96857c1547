import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { curlOf, exportName, fileName } from './download';

describe('exported data', () => {
	it('has a curl command for any key', () => {
		expect(curlOf(toBytes("a/b'c ü"), null, 'http://h:1')).toBe(
			"curl --path-as-is 'http://h:1/v1/kv/a%2Fb%27c%20%C3%BC'"
		);
	});

	it('has safe file names', () => {
		expect(fileName(toBytes('config/limits/rps'))).toBe('rps');
		expect(fileName(toBytes('../../etc/'))).toBe('etc_');
		expect(fileName(toBytes('..'))).toBe('value');
		expect(fileName(toBytes('<script>'))).toBe('_script_');
		expect(fileName(Uint8Array.of(0xff))).toBe('_xff');
		expect(exportName(toBytes(''))).toBe('axon-all.jsonl');
		expect(exportName(toBytes('users/'))).toBe('axon-users_.jsonl');
	});
});

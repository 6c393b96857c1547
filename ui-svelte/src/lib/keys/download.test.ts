// @vitest-environment node
import { describe, expect, it } from 'vitest';
import { curlOf, exportName, fileName } from './download';
import { utf8 } from './range';

describe('exported data', () => {
	it('has a curl command for any key', () => {
		expect(curlOf(utf8("a/b'c ü"), 'http://h:1')).toBe(
			"curl --path-as-is 'http://h:1/api/v1/kv/a%2Fb%27c%20%C3%BC'"
		);
	});

	it('has safe file names', () => {
		expect(fileName(utf8('config/limits/rps'))).toBe('rps');
		expect(fileName(utf8('../../etc/'))).toBe('etc_');
		expect(fileName(utf8('..'))).toBe('value');
		expect(fileName(utf8('<script>'))).toBe('_script_');
		expect(fileName(Uint8Array.of(0xff))).toBe('_xff');
		expect(exportName(utf8(''))).toBe('axon-all.jsonl');
		expect(exportName(utf8('users/'))).toBe('axon-users_.jsonl');
	});
});

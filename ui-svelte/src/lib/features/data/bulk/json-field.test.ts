import { describe, expect, it } from 'vitest';
import { locate, parsePath, withField } from './json-field';

const TEXT =
	'{ "id": 12345678901234567890, "limits": {"max": 5, "a.b": [1, {"x": "}"}]}, "on":true }';
const at = (path: string) => {
	const place = locate(TEXT, parsePath(path));
	return place && TEXT.slice(...place);
};

describe('a field of a JSON text', () => {
	it('is found by its path', () => {
		expect(at('limits.max')).toBe('5');
		expect(at('limits.a\\.b.1.x')).toBe('"}"');
		expect(at('limits.a\\.b')).toBe('[1, {"x": "}"}]');
		expect(at('id')).toBe('12345678901234567890');
		expect(at('on')).toBe('true');
		for (const path of ['off', 'limits.min', 'on.x', 'limits.a\\.b.2']) expect(at(path)).toBeNull();
	});

	it('is replaced, and everything else stays', () => {
		expect(withField(TEXT, ['limits', 'max'], '[7]')).toBe(TEXT.replace('"max": 5', '"max": [7]'));
		expect(withField('{"a":1}', ['b'], '2')).toBeNull();
		expect(withField('not JSON', ['a'], '2')).toBeNull();
	});
});

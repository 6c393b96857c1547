import { expect, it } from 'vitest';
import { sentence } from './sentence';

it('capitalizes the first word, except for names', () => {
	expect(sentence('another failure stops writes')).toBe('Another failure stops writes');
	expect(sentence('node1 is a voter already', ['node1'])).toBe('node1 is a voter already');
	expect(sentence('node1, node2 should run', ['node1'])).toBe('node1, node2 should run');
	expect(sentence('1 of 3 voters answer')).toBe('1 of 3 voters answer');
	expect(sentence("node1's data", ['node1'])).toBe("node1's data");
	expect(sentence('')).toBe('');
});

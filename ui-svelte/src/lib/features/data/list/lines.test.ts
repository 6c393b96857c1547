import { describe, expect, it } from 'vitest';
import { Lines } from './lines';

describe('lines', () => {
	it('are assembled from chunks', () => {
		const lines = new Lines();
		expect(lines.add('a\nb')).toEqual(['a']);
		expect(lines.add('c\n\nd')).toEqual(['bc', '']);
		expect(lines.end()).toEqual(['d']);
		expect(lines.end()).toEqual([]);
	});
});

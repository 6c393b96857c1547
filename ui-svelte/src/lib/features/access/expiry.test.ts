import { describe, expect, it } from 'vitest';
import type { Token } from '$lib/api/access';
import { currentTokens, expiryWarning } from './expiry';

const DAY = 86_400_000;

function token(name: string | null, createdDay: number, expiresDay: number, user = 'ada'): Token {
	return { user, name, created: createdDay * DAY, expires: expiresDay * DAY, used: null };
}

describe('a token', () => {
	it.each([
		[90, 75, null],
		[90, 76, 'expires in 14 days'],
		[90, 89, 'expires in 24 hours'],
		[90, 89.99, 'expires within an hour'],
		[90, 90, 'has expired'],
		[6, 3, null],
		[6, 4, 'expires in 2 days']
	])('for %d days warns on day %d: %s', (days, day, warning) => {
		expect(expiryWarning(token('ci', 0, days), day * DAY)).toBe(warning);
	});

	it('is not listed if it is a login token, or was rotated', () => {
		const rotated = token('ci', 80, 170);
		const ofAnother = token('ci', 0, 90, 'grace');
		const all = [rotated, token('ci', 0, 80.04), token(null, 80, 80.5), ofAnother];
		expect(currentTokens(all)).toEqual([ofAnother, { ...rotated, previousExpires: 80.04 * DAY }]);
	});
});

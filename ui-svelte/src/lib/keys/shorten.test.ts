import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { keyParts, nameBelow, shorten } from './shorten';

describe('a shortened key', () => {
	it.each([
		['config/production/db/url', 24, 'config/production/db/url'],
		['config/production/db/url', 20, 'config/pro…on/db/url'],
		['config/production/checkout/limits/max_items', 20, 'co…g/pr…n/…/max_…ems'],
		[
			'config/production-eu-west/checkout-service/feature-flags/new-basket',
			46,
			'config/production-eu-west/ch…e/fe…s/new-basket'
		],
		['a-name-without-a-slash-0042', 11, 'a-nam…-0042'],
		['🦀🦀🦀🦀🦀🦀', 3, '🦀…🦀']
	])('%s in %i columns is %s', (key, columns, short) => {
		expect(shorten(key, columns)).toBe(short);
	});

	it.each(['url', 'checkout-service/limits/max_items', 'a/'.repeat(2_000), 'x'.repeat(4_000)])(
		'fits, and keeps production and staging apart at any width (%#)',
		(rest) => {
			for (let columns = 0; columns < 100; columns += 1) {
				const production = shorten(`config/production/${rest}`, columns);
				const staging = shorten(`config/staging/${rest}`, columns);
				expect([...production].length).toBeLessThanOrEqual(columns);
				if (columns >= 7) expect(production).not.toBe(staging);
			}
		}
	);
});

it('splits a key into its parent and its own part', () => {
	expect(keyParts('config/feature/x')).toEqual({ above: 'config/feature/', own: 'x' });
	expect(keyParts('a/b/')).toEqual({ above: 'a/', own: 'b/' });
	expect(keyParts('/')).toEqual({ above: '', own: '/' });
	expect(keyParts('../..')).toEqual({ above: '../', own: '..' });
});

it('leaves out the part that all keys of a list have in common', () => {
	const name = (key: string, prefix: string) => nameBelow(toBytes(key), toBytes(prefix));
	expect(name('config/prod/db/url', 'config/')).toBe('prod/db/url');
	expect(name('config/prod', 'config/pr')).toBe('prod');
	expect(name('config/', 'config/')).toBe('config/');
	expect(name('user', 'us')).toBe('user');
	expect(nameBelow(Uint8Array.of(0x61, 0x2f, 0xff))).toBe('a/\\xff');
});

import { describe, expect, it } from 'vitest';
import { toBytes } from '$lib/format/key';
import { dataHref, parseViewState, watchHref } from './url';

describe('the URL of the data page', () => {
	it('preserves all bytes', () => {
		const all = Uint8Array.from({ length: 256 }, (_, i) => i);
		for (const key of [all, toBytes('a/b c+d&e=f?#%41'), toBytes('..'), toBytes('🦀<script>')]) {
			const place = {
				prefix: key,
				key,
				read: 'local',
				at: 7,
				find: 'a/b 🦀',
				history: true
			} as const;
			const href = dataHref(place);
			const { search } = new URL(href, 'http://x');
			expect(parseViewState(search)).toEqual(place);
		}
	});

	it('leaves out defaults', () => {
		expect(dataHref({})).toBe('/data');
		expect(dataHref({ prefix: toBytes('a/'), key: null })).toBe('/data?prefix=a%2F');
		expect(watchHref({ prefix: toBytes('a/') })).toBe('/data/watch?prefix=a%2F');
		expect(watchHref({ prefix: new Uint8Array() })).toBe('/data/watch');
	});

	it('accepts other encodings, and ignores invalid parts', () => {
		const place = parseViewState('?key=a+b%2fc&prefix=%zz&read=other&x');
		const rest = { read: null, at: null, find: null, history: false };
		expect(place).toEqual({ prefix: toBytes('%zz'), key: toBytes('a b/c'), ...rest });
		expect(parseViewState('?at=0&find=')).toEqual({ prefix: new Uint8Array(), key: null, ...rest });
	});
});

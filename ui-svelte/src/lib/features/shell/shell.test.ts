// @vitest-environment jsdom
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { Announcer, INTERVAL_MS } from './announcer';
import { cluster } from '$lib/testing/shapes';
import { healthMark, titlePrefix } from './health';
import { isWithin } from './pages';

describe('the announcer', () => {
	beforeEach(() => void vi.useFakeTimers());
	afterEach(() => void vi.useRealTimers());

	it('announces the first message immediately, and then the latest at most every five seconds', () => {
		const messages: string[] = [];
		const announcer = new Announcer((text) => messages.push(text));
		announcer.announce('a');
		vi.advanceTimersByTime(1);
		announcer.announce('b');
		announcer.announce('c');
		vi.advanceTimersByTime(INTERVAL_MS - 10);
		expect(messages).toEqual(['a']);
		vi.advanceTimersByTime(10);
		expect(messages).toEqual(['a', 'c']);
	});
});

describe('the health', () => {
	it('is green only if the cluster survives a failure', () => {
		expect(healthMark(cluster())).toMatchObject({ word: 'Healthy', level: 'ok' });
		const pair = cluster({ voters: ['node1', 'node2'], failures_tolerated: 0 });
		expect(healthMark(pair)).toMatchObject({ word: 'No redundancy', level: 'warn' });
		expect(healthMark(cluster({ health: 'no_quorum' })).level).toBe('crit');
	});

	it('is in the title of the window while something is wrong', () => {
		expect(titlePrefix(cluster({ health: 'no_quorum' }))).toBe('No quorum · ');
		expect([titlePrefix(cluster()), titlePrefix(null)]).toEqual(['', '']);
	});
});

describe('the navigation', () => {
	it('includes subpages, and puts nodes below the Overview', () => {
		expect(isWithin('/data', '/data/watch')).toBe(true);
		expect(isWithin('/data', '/database')).toBe(false);
		expect(isWithin('/', '/data')).toBe(false);
		expect(isWithin('/', '/nodes/[id]/logs')).toBe(true);
	});
});

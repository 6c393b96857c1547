import { expect, it } from 'vitest';
import { aNode } from '$lib/testing/shapes';
import { uptime } from './table';

it('has no uptime for a node that is not running', () => {
	expect(uptime(aNode({ started: 1_000 }), 5_000)).toBe(4_000);
	expect(uptime(aNode({ pid: null }), 5_000)).toBeNull();
});

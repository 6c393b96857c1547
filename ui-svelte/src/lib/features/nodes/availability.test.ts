import { describe, expect, it } from 'vitest';
import type { DryRun, Effect, Operation } from '$lib/api/types';
import { margin, nameError, needsDialog, nextName, unavailableReason } from './availability';
import { aNode } from '$lib/testing/shapes';

const effect: Effect = {
	voters_before: 5,
	online_before: 5,
	needed_before: 3,
	voters_after: 5,
	online_after: 4,
	needed_after: 3,
	moves_leadership: false
};

const allowed: DryRun = { allowed: true, reason: null, warnings: [], effect, steps: [] };

function running(kind: string, node: string | null): Operation {
	return {
		id: 7,
		kind,
		node,
		actor: 'somebody',
		state: 'running',
		steps: [],
		started: 1,
		ended: null,
		error: null,
		can_cancel: true
	};
}

describe('an unavailable action', () => {
	it('has a reason on a running node', () => {
		const node = aNode({ role: 'leader' });
		expect(unavailableReason('start', node, [])).toBe('Already running');
		expect(unavailableReason('promote', node, [])).toBe('Already a voter');
		expect(unavailableReason('transfer', node, [])).toBe('Already the leader');
		expect(unavailableReason('stop', node, [])).toBeNull();
		expect(unavailableReason('decommission', node, [])).toBeNull();
	});

	it('has a reason on a stopped node', () => {
		const node = aNode({ state: 'stopped', pid: null, desired_running: false, role: null });
		expect(unavailableReason('start', node, [])).toBeNull();
		expect(unavailableReason('stop', node, [])).toBe('Already stopped');
		expect(unavailableReason('restart', node, [])).toBe('The node is stopped. Use Start instead');
		expect(unavailableReason('kill', node, [])).toBe('Not running');
	});

	it('is none of start, restart and stop on a crashed node', () => {
		const node = aNode({ state: 'crashed', pid: null });
		for (const action of ['start', 'restart', 'stop'] as const) {
			expect(unavailableReason(action, node, []), action).toBeNull();
		}
	});

	it('is everything but killing on a node that is being decommissioned', () => {
		const node = aNode({ state: 'decommissioning' });
		expect(unavailableReason('restart', node, [])).toBe('node1 is being decommissioned');
		expect(unavailableReason('kill', node, [])).toBeNull();
	});

	it('is one that conflicts with a running operation, except stopping and killing', () => {
		const busy = [running('rolling_restart', null)];
		expect(unavailableReason('restart', aNode(), busy)).toBe(
			'Operation 7 (rolling restart) is running'
		);
		expect(unavailableReason('stop', aNode(), busy)).toBeNull();
		expect(unavailableReason('restart', aNode(), [running('restart', 'node2')])).toBeNull();
	});
});

describe('a dialog', () => {
	it('is not shown for a harmless restart or a start', () => {
		expect(needsDialog('restart', allowed)).toBe(false);
		expect(needsDialog('start', { ...allowed, warnings: ['one more is needed'] })).toBe(false);
	});

	it('confirms a restart that leaves no margin, moves leadership or has an unknown effect', () => {
		expect(needsDialog('restart', { ...allowed, warnings: ['another failure stops writes'] })).toBe(
			true
		);
		const moves = { ...allowed, effect: { ...effect, moves_leadership: true } };
		expect(needsDialog('restart', moves)).toBe(true);
		expect(needsDialog('restart', { ...allowed, effect: null })).toBe(true);
	});

	it('shows a rejection, and confirms all other actions', () => {
		expect(needsDialog('start', { ...allowed, allowed: false, reason: 'no' })).toBe(true);
		for (const action of ['stop', 'kill', 'promote', 'transfer', 'decommission'] as const) {
			expect(needsDialog(action, allowed), action).toBe(true);
		}
	});
});

it('computes how many more voters may fail; null without a quorum', () => {
	expect(margin(5, 3)).toBe(2);
	expect(margin(3, 3)).toBe(0);
	expect(margin(2, 3)).toBeNull();
});

describe('a name', () => {
	it('is validated like in the launcher', () => {
		for (const good of ['node4', 'a', '0', 'a-', 'a'.repeat(32)]) {
			expect(nameError(good, []), good).toBeNull();
		}
		for (const bad of ['', '-a', 'Node4', 'a b', 'a_b', 'ä', '../x', 'a'.repeat(33)]) {
			expect(nameError(bad, []), bad).toMatch(/1 to 32/);
		}
		expect(nameError('node1', ['node1'])).toBe('node1 already exists');
	});

	it('is suggested with the next free number', () => {
		expect(nextName(['node1', 'node2', 'node3'])).toBe('node4');
		expect(nextName(['node1', 'node3'])).toBe('node4');
		expect(nextName([])).toBe('node1');
	});
});

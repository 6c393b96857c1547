import { describe, expect, it } from 'vitest';
import type { Operation } from '$lib/api/types';
import { eventText, eventTone, kindsByGroup, kindLabel, lacksActor, operationOf } from './kinds';

it('has a label for each kind, and derives one for unknown kinds', () => {
	expect([kindLabel('node_back'), kindLabel('warp_drive')]).toEqual([
		'Node reachable',
		'Warp drive'
	]);
	const kinds = kindsByGroup.flatMap((group) => group.kinds);
	expect(new Set(kinds).size).toBe(kinds.length);
});

it('gives severity precedence over the tone of the kind', () => {
	expect(eventTone('leader_elected', 'info')).toBe('accent');
	expect(eventTone('leader_elected', 'warning')).toBe('warn');
	expect(eventTone('warp_drive', 'error')).toBe('crit');
	expect(eventTone('warp_drive', 'info')).toBe('muted');
});

it('names the actor of a request', () => {
	const requested = {
		text: 'asked to stop node2 (operation 3)',
		is_request: true,
		actor: 'launcher',
		node: 'node2'
	};
	expect(eventText(requested)).toBe('The launcher asked to stop node2 (operation 3)');
	expect(lacksActor(requested)).toBe(false);
	expect(eventText({ ...requested, actor: 'api' })).toMatch(/^An operator asked to/);
	expect(eventText({ ...requested, actor: 'ada' })).toMatch(/^ada asked to/);
	const failed = { text: 'operation 3 (stop node2) failed: x', actor: 'api', node: 'node2' };
	expect(eventText(failed)).toMatch(/^Operation 3/);
	const stopped = { text: 'node2 has stopped', actor: 'launcher', node: 'node2' };
	expect([eventText(stopped), lacksActor(stopped)]).toEqual([stopped.text, true]);
});

describe('operationOf', () => {
	const operation: Operation = {
		id: 12,
		kind: 'restart',
		node: 'node2',
		actor: 'api',
		state: 'done',
		steps: [],
		started: 100_000,
		ended: 110_000,
		error: null,
		can_cancel: false
	};
	const find = (id: number, t: number) =>
		operationOf({ operation: id, t }, [operation])?.id ?? null;

	it('finds the operation of an event, if it ran at that time', () => {
		expect(find(12, 100_010)).toBe(12);
		expect(find(12, 110_500)).toBe(12);
		expect(operationOf({ operation: 12, t: 9e9 }, [{ ...operation, ended: null }])).not.toBe(null);
	});

	it('ignores an operation of an earlier launcher with the same number', () => {
		expect(find(12, 50_000)).toBe(null);
		expect(find(12, 200_000)).toBe(null);
		expect(find(1, 100_010)).toBe(null);
		expect(operationOf({ t: 100_010 }, [operation])).toBe(null);
	});
});

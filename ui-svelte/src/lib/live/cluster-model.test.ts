import { describe, expect, it } from 'vitest';
import { EVENTS_MAX, noChanges, ClusterModel } from './cluster-model';
import { cluster, event, node, operation, snapshot } from '../testing/shapes';

function setup() {
	const model = new ClusterModel();
	const apply = (kind: string, body: unknown) => {
		const changes = noChanges();
		model.apply(kind, JSON.stringify(body), changes);
		return changes;
	};
	return { model, apply };
}

const ids = (things: readonly { id: number | string }[]) => things.map((thing) => thing.id);

describe('the model of the cluster', () => {
	it('starts with a snapshot, with nodes in natural order and the newest events first', () => {
		const { model, apply } = setup();
		const operations = [operation(1), operation(3)];
		const changes = apply('snapshot', snapshot({ operations, now: Date.now() + 60_000 }));
		expect(ids(model.nodes)).toEqual(['node1', 'node2', 'node10']);
		expect([ids(model.events), ids(model.operations)]).toEqual([
			[2, 1],
			[3, 1]
		]);
		expect(model.clockAheadMs).toBeGreaterThan(59_000);
		expect(changes).toEqual({
			cluster: true,
			nodes: true,
			operations: true,
			events: true,
			incidents: true,
			ticks: []
		});
	});

	it('forgets an incident that was withdrawn', () => {
		const { model, apply } = setup();
		apply('incident', { id: 1 });
		apply('incident', { id: 2 });
		expect(apply('incident', { id: 2, gone: true }).incidents).toBe(true);
		expect(ids(model.incidents)).toEqual([1]);
	});

	it('changes only what a message is about', () => {
		const { model, apply } = setup();
		apply('snapshot', snapshot());
		const [first, second] = model.nodes;
		expect(apply('node', { id: 'node2', lag: 7, error: 'slow' })).toEqual({
			...noChanges(),
			nodes: true
		});
		expect(model.nodes[1]).toEqual({ ...second, lag: 7, error: 'slow' });
		expect(model.nodes[0]).toBe(first);
		expect(apply('cluster', cluster({ health: 'degraded' }))).toEqual({
			...noChanges(),
			cluster: true
		});
		expect(model.cluster?.health).toBe('degraded');
		expect(apply('bye', { reason: 'x', retry_ms: 1 })).toEqual(noChanges());
	});

	it('adds and removes nodes', () => {
		const { model, apply } = setup();
		apply('snapshot', snapshot());
		apply('node', node('node4'));
		expect(ids(model.nodes)).toEqual(['node1', 'node2', 'node4', 'node10']);
		apply('node', { id: 'node2', gone: true });
		expect(ids(model.nodes)).toEqual(['node1', 'node4', 'node10']);
	});

	it('keeps events across snapshots, without duplicates and up to a limit', () => {
		const { model, apply } = setup();
		apply('snapshot', snapshot());
		apply('event', event(3));
		apply('event', event(3));
		expect(apply('snapshot', snapshot({ events: [event(3), event(4)] })).events).toBe(true);
		expect(ids(model.events)).toEqual([4, 3, 2, 1]);
		expect(apply('snapshot', snapshot({ events: [event(4)] })).events).toBe(false);
		for (let id = 5; id < 2 * EVENTS_MAX; id++) apply('event', event(id));
		expect(model.events).toHaveLength(EVENTS_MAX);
	});

	it('updates operations', () => {
		const { model, apply } = setup();
		apply('operation', operation(1));
		apply('operation', operation(2));
		apply('operation', operation(1, { state: 'done' }));
		expect(model.operations.map(({ id, state }) => [id, state])).toEqual([
			[2, 'running'],
			[1, 'done']
		]);
	});

	it('can be copied to another tab', () => {
		const { model, apply } = setup();
		apply('snapshot', snapshot());
		const other = new ClusterModel();
		const changes = noChanges();
		other.load(structuredClone(model.dump()), changes);
		expect(other).toEqual(model);
		expect(changes).toEqual({
			cluster: true,
			nodes: true,
			operations: true,
			events: true,
			incidents: true,
			ticks: []
		});
	});
});

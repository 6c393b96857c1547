// @vitest-environment jsdom
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import type { Message } from '../api/sse';
import { cluster, node, snapshot } from '../testing/shapes';
import type { ShareHandlers } from './share';
import type { StreamHandlers, StreamStatus } from './stream';

type Handlers = ShareHandlers<unknown, unknown>;

// The two mocked interfaces: the other tabs, and the server's stream.
const mocks = vi.hoisted(() => ({
	share: null as Handlers | null,
	sent: [] as unknown[],
	requested: 0,
	joined: 0,
	left: 0,
	stream: null as StreamHandlers | null,
	from: null as string | null
}));

vi.mock('./share', () => ({
	share: (_: string, handlers: Handlers) => {
		mocks.share = handlers;
		mocks.joined += 1;
		return {
			broadcast: (message: unknown) => mocks.sent.push(message),
			requestState: () => (mocks.requested += 1),
			leave: () => (mocks.left += 1)
		};
	}
}));
vi.mock('./stream', async (original) => ({
	...(await original<typeof import('./stream')>()),
	openStream: (from: string, handlers: StreamHandlers) => {
		[mocks.stream, mocks.from] = [handlers, from];
		return { close: () => (mocks.stream = null) };
	}
}));

const OPEN: StreamStatus = { phase: 'open', attempt: 0, retryAt: null };

const message = (event: string, id: string, body: unknown): Message => ({
	event,
	id,
	data: JSON.stringify(body)
});

describe('the live cluster', () => {
	let live: typeof import('./cluster.svelte').live;
	let series: typeof import('./series.svelte').series;
	let stop: () => void;
	let hidden = false;

	const frame = () => vi.advanceTimersByTimeAsync(20);
	const read = () => mocks.share?.read();
	const receive = (message: unknown) => mocks.share?.onmessage(message);
	const stream = (event: string, id: string, body: unknown) =>
		mocks.stream?.onmessage(message(event, id, body));

	function hide(now: boolean): void {
		hidden = now;
		document.dispatchEvent(new Event('visibilitychange'));
	}

	beforeEach(async () => {
		vi.useFakeTimers();
		Object.assign(mocks, { share: null, sent: [], requested: 0, joined: 0, left: 0, stream: null });
		hidden = false;
		vi.spyOn(document, 'hidden', 'get').mockImplementation(() => hidden);
		vi.resetModules();
		({ live } = await import('./cluster.svelte'));
		({ series } = await import('./series.svelte'));
		stop = live.start();
	});

	afterEach(() => {
		stop();
		vi.useRealTimers();
		vi.restoreAllMocks();
	});

	async function begin(): Promise<void> {
		read();
		mocks.stream?.onstatus(OPEN);
		stream('snapshot', '1-5', snapshot());
		await frame();
	}

	it('is unknown before the first message', () => {
		expect([live.connection, live.cluster, live.stale]).toEqual(['connecting', null, true]);
	});

	it('is updated once per frame', async () => {
		await begin();
		expect(live.connection).toBe('live');
		expect(live.nodes.map(({ id }) => id)).toEqual(['node1', 'node2', 'node10']);
		expect([live.nameOf(10), live.nameOf(99), live.nameOf(null)]).toEqual(['node10', null, null]);
		const shown = live.nodes;
		stream('node', '1-6', { id: 'node2', lag: 4 });
		stream('node', '1-7', { id: 'node2', lag: 5 });
		expect(live.nodes).toBe(shown);
		await frame();
		expect(live.node('node2')?.lag).toBe(5);
		expect(live.node('node1')).toBe(shown[0]);
	});

	it('is delayed after three seconds without a message', async () => {
		await begin();
		await vi.advanceTimersByTimeAsync(2_900);
		expect([live.connection, live.stale]).toEqual(['live', false]);
		await vi.advanceTimersByTimeAsync(200);
		expect([live.connection, live.stale]).toEqual(['delayed', true]);
		expect(live.cluster).not.toBeNull();
		stream('cluster', '1-6', cluster());
		expect([live.connection, live.stale]).toEqual(['live', false]);
	});

	it('keeps the last state while the launcher is down, and knows when it reconnects', async () => {
		await begin();
		mocks.stream?.onstatus({ phase: 'waiting', attempt: 2, retryAt: 7 });
		expect([live.connection, live.attempt, live.retryAt]).toEqual(['reconnecting', 2, 7]);
		expect(live.canWrite).toEqual({ ok: false, reason: 'The server is not responding.' });
		expect(live.nodes).toHaveLength(3);
		vi.spyOn(navigator, 'onLine', 'get').mockReturnValue(false);
		dispatchEvent(new Event('offline'));
		expect(live.connection).toBe('offline');
	});

	it('has the reason why writes are not possible', async () => {
		await begin();
		expect(live.canWrite).toEqual({ ok: true, reason: null });
		stream('cluster', '1-6', cluster({ health: 'no_quorum', sentence: 'No quorum. 1 of 3.' }));
		await frame();
		expect(live.canWrite).toEqual({ ok: false, reason: 'No quorum. 1 of 3.' });
		stream('cluster', '1-7', cluster({ health: 'no_leader', leader: null }));
		await frame();
		expect(live.canWrite.reason).toBe('A leader is being elected.');
	});

	it('is forgotten when the user may no longer see it', async () => {
		await begin();
		stop();
		expect([live.cluster, live.nodes]).toEqual([null, []]);
		stop = live.start();
	});

	it('has chart data that does not change while it is paused', async () => {
		const figures = { reads: 1, writes: 2, errors: 0, commits: null };
		const rest = {
			write_p50_ms: null,
			write_queue_ms: null,
			write_disk_ms: null,
			write_quorum_ms: null,
			write_apply_ms: null,
			write_p99_ms: null,
			read_p99_ms: null,
			nodes: []
		};
		const tick = (t: number) => ({ t, ...figures, ...rest });
		const shown = () => [...series.seconds('1m').column('writes')];
		read();
		stream('snapshot', '1-5', snapshot({ ticks: [tick(1_000), tick(2_000)] }));
		await frame();
		expect(shown()).toEqual([2, 2]);
		const version = series.version;
		series.pause();
		stream('tick', '1-6', tick(3_000));
		await vi.advanceTimersByTimeAsync(1_000);
		expect([shown().length, series.version]).toEqual([2, version]);
		series.resume();
		await vi.advanceTimersByTimeAsync(1_000);
		expect(shown()).toEqual([2, 2, 2]);
	});

	it('recognizes that the launcher has another version than the page', async () => {
		await begin();
		expect([live.version, live.outdated]).toEqual(['0.1.0', false]);
		stream('snapshot', '2-9', snapshot({ epoch: 2, version: '0.2.0' }));
		await frame();
		expect([live.version, live.outdated]).toEqual(['0.2.0', true]);
	});

	it('closes the stream while the tab is hidden, and resumes it later', async () => {
		await begin();
		hide(true);
		await vi.advanceTimersByTimeAsync(29_000);
		hide(false);
		await vi.advanceTimersByTimeAsync(60_000);
		expect([mocks.joined, mocks.left]).toEqual([1, 0]);
		hide(true);
		await vi.advanceTimersByTimeAsync(30_000);
		expect([mocks.left, live.connection, live.stale]).toEqual([1, 'connecting', true]);
		hide(false);
		expect(mocks.joined).toBe(2);
		read();
		expect(mocks.from).toBe('1-5');
	});

	it('is followed once for several users', () => {
		const other = live.start();
		expect(mocks.joined).toBe(1);
		other();
		expect(mocks.left).toBe(0);
	});

	describe('in a tab that does not read the stream', () => {
		const broadcast = (kind: string, id: string, body: unknown) =>
			receive({ message: message(kind, id, body) });

		it('has the messages of the reading tab', async () => {
			receive({ status: OPEN });
			broadcast('snapshot', '1-5', snapshot());
			broadcast('node', '1-6', node('node4'));
			await frame();
			expect([live.connection, live.nodes.length, mocks.requested]).toEqual(['live', 4, 0]);
		});

		it('requests the state if it starts in the middle', async () => {
			broadcast('node', '1-9', { id: 'node1', lag: 1 });
			await frame();
			expect([live.nodes.length, mocks.requested]).toEqual([0, 1]);
			read();
			stream('snapshot', '1-5', snapshot());
			const state = structuredClone(mocks.share?.getState());
			mocks.share?.onstate(state);
			await frame();
			expect(live.nodes).toHaveLength(3);
		});

		it('requests the state when a message is missing, and ignores duplicates', async () => {
			broadcast('snapshot', '1-5', snapshot());
			broadcast('node', '1-6', { id: 'node1', lag: 6 });
			broadcast('node', '1-5', { id: 'node1', lag: 5 });
			await frame();
			expect([live.node('node1')?.lag, mocks.requested]).toEqual([6, 0]);
			broadcast('node', '1-8', { id: 'node1', lag: 8 });
			broadcast('node', '1-9', { id: 'node1', lag: 9 });
			await frame();
			expect([live.node('node1')?.lag, mocks.requested]).toEqual([6, 2]);
			read();
			expect(mocks.from).toBe('1-6');
		});
	});
});

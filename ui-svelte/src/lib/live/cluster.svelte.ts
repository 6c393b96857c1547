// The live state of the cluster, shared by all pages.
//
// Every tab applies the messages of the stream to a plain `ClusterModel`. The reactive state is updated
// from it once per frame.

import { ROOT } from '../api/credentials';
import { listIncidents } from '../api/incidents';
import { getCluster } from '../api/nodes';
import type { Message } from '../api/sse';
import type { Cluster, Event, Incident, Node, Operation } from '../api/types';
import { clock } from './clock.svelte';
import { noChanges, ClusterModel, type ClusterModelDump } from './cluster-model';
import type { RingsDump } from './rings';
import { series } from './series.svelte';
import { share, type Share } from './share';
import { CONNECTING, openStream, type StreamStatus } from './stream';

export type Connection = 'connecting' | 'live' | 'delayed' | 'reconnecting' | 'offline';

/** The stream has a message every second. After this time without one, the state is out of date. */
const STALE_MS = 3_000;

/** A hidden tab leaves the stream after this time. */
const HIDDEN_MS = 30_000;

/** From then on it polls at this interval, for its title and for notifications. */
const POLL_EVERY_MS = 10_000;

/** What the reading tab sends to the others. */
type TabMessage = { message: Message } | { status: StreamStatus };

/** The state that a new tab starts with. */
interface TabState {
	model: ClusterModelDump;
	rings: RingsDump;
	lastId: string;
	status: StreamStatus;
}

class Live {
	// The shown state.
	#cluster = $state.raw<Cluster | null>(null);
	#nodes = $state.raw<Node[]>([]);
	#operations = $state.raw<Operation[]>([]);
	#events = $state.raw<Event[]>([]);
	#incidents = $state.raw<Incident[]>([]);
	#version = $state<string | null>(null);
	#servedBy = $state<string | null>(null);
	#lastMessageAt = $state<number | null>(null);
	#stale = $state(true);
	#status = $state.raw<StreamStatus>(CONNECTING);
	#online = $state(true);
	#epoch = $state<number | null>(null);

	// The received state.
	#model = new ClusterModel();
	#changes = noChanges();
	#lastId = '';
	/** Whether no message is missing, so that the next one can be applied. */
	#complete = false;
	#firstVersion: string | null = null;

	#users = 0;
	#end: (() => void) | null = null;
	#share: Share<TabMessage> | null = null;
	#frame = 0;
	#staleTimer: ReturnType<typeof setTimeout> | undefined;

	readonly connection: Connection = $derived.by(() => {
		if (this.#status.phase === 'waiting') return this.#online ? 'reconnecting' : 'offline';
		if (this.#status.phase === 'connecting' || this.#lastMessageAt === null) return 'connecting';
		return this.#stale ? 'delayed' : 'live';
	});

	/** Whether writes are possible, and if not, why. */
	readonly canWrite: { ok: boolean; reason: string | null } = $derived.by(() => {
		const reason = this.#readOnlyReason();
		return { ok: reason === null, reason };
	});

	get cluster(): Cluster | null {
		return this.#cluster;
	}
	/** In natural order. */
	get nodes(): Node[] {
		return this.#nodes;
	}
	/** Newest first. */
	get operations(): Operation[] {
		return this.#operations;
	}
	/** Newest first, at most 500. */
	get events(): Event[] {
		return this.#events;
	}
	/** Newest first. */
	get incidents(): Incident[] {
		return this.#incidents;
	}
	/** Newest first. */
	get ongoingIncidents(): Incident[] {
		return this.#incidents.filter(({ ended }) => ended === null);
	}

	/** The node that serves the dashboard; null: the launcher, or not known yet. */
	get servedBy(): string | null {
		return this.#servedBy;
	}
	/** Whether the launcher serves the dashboard, and so can add and restart nodes. */
	get hasLauncher(): boolean {
		return this.#cluster !== null && this.#servedBy === null;
	}
	/** The server's version. */
	get version(): string | null {
		return this.#version;
	}
	/** Whether the server's version has changed since the page was loaded. */
	get outdated(): boolean {
		return this.#version !== null && this.#version !== this.#firstVersion;
	}
	/** The number of consecutive failed connection attempts. */
	get attempt(): number {
		return this.#status.attempt;
	}
	/** The time of the next attempt, by the browser's clock. */
	get retryAt(): number | null {
		return this.#status.retryAt;
	}
	/** By the browser's clock. */
	get lastMessageAt(): number | null {
		return this.#lastMessageAt;
	}
	/** Whether there was no message for more than 3 s, so that the state is out of date. */
	get stale(): boolean {
		return this.#stale;
	}
	/** Identifies the run of the server. A launcher forgets its operations when it starts again. */
	get epoch(): number | null {
		return this.#epoch;
	}

	node(name: string): Node | undefined {
		return this.#nodes.find((node) => node.id === name);
	}

	nameOf(nodeId: number | null): string | null {
		if (nodeId === null) return null;
		return this.#nodes.find((node) => node.node_id === nodeId)?.id ?? null;
	}

	/** Follows the cluster until the returned function is called. */
	start(): () => void {
		this.#users += 1;
		this.#end ??= this.#follow();
		return () => {
			this.#users -= 1;
			if (this.#users > 0) return;
			this.#end?.();
			this.#end = null;
			this.#forget();
		};
	}

	/** Drops the state, which would otherwise stay on the screen without being updated. */
	#forget(): void {
		this.#lastId = '';
		this.#lastMessageAt = null;
		this.#model.load(new ClusterModel().dump(), this.#changes);
		this.#paint();
	}

	#follow(): () => void {
		let hiding: ReturnType<typeof setTimeout> | undefined;
		const poll = () => {
			this.#leave();
			void this.#poll();
			hiding = setTimeout(poll, POLL_EVERY_MS);
		};
		const onvisibility = () => {
			clearTimeout(hiding);
			if (document.hidden) hiding = setTimeout(poll, HIDDEN_MS);
			else this.#join();
		};
		const ononline = () => (this.#online = navigator.onLine);
		document.addEventListener('visibilitychange', onvisibility);
		addEventListener('online', ononline);
		addEventListener('offline', ononline);
		ononline();
		this.#join();
		return () => {
			clearTimeout(hiding);
			document.removeEventListener('visibilitychange', onvisibility);
			removeEventListener('online', ononline);
			removeEventListener('offline', ononline);
			this.#leave();
			cancelAnimationFrame(this.#frame);
			this.#frame = 0;
		};
	}

	#join(): void {
		this.#share ??= share<TabMessage, TabState>(`axon.live${ROOT}`, {
			read: () => this.#read(),
			onmessage: (received) => {
				if ('status' in received) this.#status = received.status;
				else this.#receive(received.message);
			},
			getState: () => {
				if (!this.#complete) return null;
				const [model, rings] = [this.#model.dump(), series.rings.dump()];
				return { model, rings, lastId: this.#lastId, status: this.#status };
			},
			onstate: (state) => this.#load(state)
		});
	}

	#leave(): void {
		this.#share?.leave();
		this.#share = null;
		this.#complete = false;
		this.#status = CONNECTING;
		clearTimeout(this.#staleTimer);
		this.#stale = true;
	}

	async #poll(): Promise<void> {
		// A failed poll is repeated, and the state is marked as stale already.
		const polled = await Promise.all([getCluster(), listIncidents()]).catch(() => null);
		if (polled !== null && this.#share === null) [this.#cluster, this.#incidents] = polled;
	}

	/** Reads the stream, for this tab and the others. */
	#read(): () => void {
		// The state is complete up to the last message that this tab has received.
		this.#complete = this.#lastId !== '';
		const stream = openStream(this.#lastId, {
			onmessage: (message) => {
				this.#share?.broadcast({ message });
				this.#receive(message);
			},
			onstatus: (status) => {
				this.#share?.broadcast({ status });
				this.#status = status;
			}
		});
		return () => stream.close();
	}

	#receive(message: Message): void {
		this.#markLive();
		if (message.event === 'snapshot') this.#complete = true;
		else if (!this.#complete || !this.#isNext(message.id)) {
			if (!this.#complete || this.#isAhead(message.id)) {
				this.#complete = false;
				this.#share?.requestState();
			}
			return;
		}
		this.#lastId = message.id;
		this.#model.apply(message.event, message.data, this.#changes);
		this.#changed();
	}

	/** Message ids are consecutive: `<epoch>-<seq>`. */
	#isNext(id: string): boolean {
		const [epoch, seq] = parts(this.#lastId);
		const [nextEpoch, nextSeq] = parts(id);
		return nextEpoch === epoch && nextSeq === seq + 1;
	}

	#isAhead(id: string): boolean {
		const [epoch, seq] = parts(this.#lastId);
		const [nextEpoch, nextSeq] = parts(id);
		return nextEpoch !== epoch || nextSeq > seq;
	}

	#load({ model, rings, lastId, status }: TabState): void {
		this.#markLive();
		this.#status = status;
		this.#lastId = lastId;
		this.#complete = true;
		this.#model.load(model, this.#changes);
		series.rings.load(rings);
		series.changed();
		this.#changed();
	}

	#markLive(): void {
		this.#lastMessageAt = Date.now();
		this.#stale = false;
		clearTimeout(this.#staleTimer);
		this.#staleTimer = setTimeout(() => (this.#stale = true), STALE_MS);
	}

	#changed(): void {
		const { ticks } = this.#changes;
		if (ticks.length > 0) {
			series.rings.take(ticks);
			series.changed();
			this.#changes.ticks = [];
		}
		clock.aheadMs = this.#model.clockAheadMs;
		this.#firstVersion ??= this.#model.version;
		this.#schedule();
	}

	#schedule(): void {
		// A hidden tab gets no frames, but its title and its notifications must follow the cluster.
		if (document.hidden) this.#paint();
		else if (this.#frame === 0) this.#frame = requestAnimationFrame(() => this.#paint());
	}

	#paint(): void {
		this.#frame = 0;
		const [model, changes] = [this.#model, this.#changes];
		this.#changes = noChanges();
		this.#version = model.version;
		this.#epoch = model.epoch;
		this.#servedBy = model.servedBy;
		if (changes.cluster) this.#cluster = model.cluster;
		if (changes.nodes) this.#nodes = model.nodes;
		if (changes.operations) this.#operations = model.operations;
		if (changes.events) this.#events = model.events;
		if (changes.incidents) this.#incidents = model.incidents;
	}

	#readOnlyReason(): string | null {
		if (this.#status.phase === 'waiting') return 'The server is not responding.';
		// A user who may not see the cluster learns of an outage from the response.
		if (this.#cluster === null) return null;
		if (this.#cluster.health === 'no_quorum') return this.#cluster.sentence;
		if (this.#cluster.health === 'no_leader') return 'A leader is being elected.';
		return null;
	}
}

function parts(id: string): [epoch: string, seq: number] {
	const [epoch = '', seq = ''] = id.split('-');
	return [epoch, Number(seq)];
}

export const live = new Live();

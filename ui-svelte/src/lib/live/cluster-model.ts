// The state of the cluster, built from the messages of the stream: plain data that is updated in every
// tab.

import type { Cluster, Event, Incident, Node, Operation, Snapshot, Tick } from '../api/types';

export const EVENTS_MAX = 500;
const OPERATIONS_MAX = 100;
const INCIDENTS_MAX = 50;

/** The message about an incident that the monitor has withdrawn. */
type GoneIncident = { id: number; gone: true };

const natural = new Intl.Collator('en', { numeric: true });

/** Whether a node is a standby that has left. Each deploy of a service leaves some, so it is no failure. */
export const isGone = ({ membership, state }: Node) =>
	membership === 'standby' && state === 'unreachable';

/** The parts that messages have changed, and that have to be rendered. */
export interface Changes {
	cluster: boolean;
	nodes: boolean;
	operations: boolean;
	events: boolean;
	incidents: boolean;
	ticks: Tick[];
}

export const noChanges = (): Changes => ({
	cluster: false,
	nodes: false,
	operations: false,
	events: false,
	incidents: false,
	ticks: []
});

type NodePatch = Partial<Node> & { id: string; gone?: boolean };

export class ClusterModel {
	version: string | null = null;
	epoch: number | null = null;
	/** The node that serves the stream; null: the launcher. */
	servedBy: string | null = null;
	cluster: Cluster | null = null;
	/** In natural order. */
	nodes: Node[] = [];
	/** Newest first. */
	operations: Operation[] = [];
	/** Newest first. */
	events: Event[] = [];
	/** Newest first. */
	incidents: Incident[] = [];
	/** How far the server's clock is ahead of the browser's. */
	clockAheadMs = 0;

	/** Applies a message of the stream and records in `changes` what it has changed. */
	apply(event: string, data: string, changes: Changes): void {
		switch (event) {
			case 'snapshot':
				return this.reset(JSON.parse(data) as Snapshot, changes);
			case 'cluster':
				this.cluster = JSON.parse(data) as Cluster;
				changes.cluster = true;
				return;
			case 'node':
				return this.patch(JSON.parse(data) as NodePatch, changes);
			case 'tick':
				changes.ticks.push(JSON.parse(data) as Tick);
				return;
			case 'event':
				return this.addEvents([JSON.parse(data) as Event], changes);
			case 'incident':
				return this.setIncident(JSON.parse(data) as Incident | GoneIncident, changes);
			case 'operation':
				return this.setOperation(JSON.parse(data) as Operation, changes);
		}
	}

	private reset(snapshot: Snapshot, changes: Changes): void {
		if (snapshot.served_by !== this.servedBy) this.events = [];
		this.version = snapshot.version;
		this.epoch = snapshot.epoch;
		this.servedBy = snapshot.served_by;
		this.cluster = snapshot.cluster;
		this.nodes = [...snapshot.nodes].sort((a, b) => natural.compare(a.id, b.id));
		this.operations = [...snapshot.operations].sort((a, b) => b.id - a.id);
		this.incidents = snapshot.incidents;
		this.clockAheadMs = snapshot.now - Date.now();
		// Event ids continue across restarts of a server, so known events stay. Each server has its own.
		this.addEvents(snapshot.events, changes);
		changes.ticks = snapshot.ticks;
		Object.assign(changes, { cluster: true, nodes: true, operations: true, incidents: true });
	}

	private patch(patch: NodePatch, changes: Changes): void {
		changes.nodes = true;
		if (patch.gone === true) {
			this.nodes = this.nodes.filter((node) => node.id !== patch.id);
			return;
		}
		const at = this.nodes.findIndex((node) => node.id === patch.id);
		if (at === -1) {
			// The first message about a node has all its fields.
			this.nodes = [...this.nodes, patch as Node].sort((a, b) => natural.compare(a.id, b.id));
			return;
		}
		this.nodes = this.nodes.with(at, { ...(this.nodes[at] as Node), ...patch });
	}

	private addEvents(events: readonly Event[], changes: Changes): void {
		const newest = this.events[0]?.id ?? 0;
		const fresh = events.filter((event) => event.id > newest).sort((a, b) => b.id - a.id);
		if (fresh.length === 0) return;
		this.events = [...fresh, ...this.events].slice(0, EVENTS_MAX);
		changes.events = true;
	}

	private setOperation(operation: Operation, changes: Changes): void {
		const others = this.operations.filter((other) => other.id !== operation.id);
		this.operations = [operation, ...others].sort((a, b) => b.id - a.id).slice(0, OPERATIONS_MAX);
		changes.operations = true;
	}

	private setIncident(incident: Incident | GoneIncident, changes: Changes): void {
		const incidents = this.incidents.filter((other) => other.id !== incident.id);
		if (!('gone' in incident)) incidents.push(incident);

		this.incidents = incidents.sort((a, b) => b.id - a.id).slice(0, INCIDENTS_MAX);
		changes.incidents = true;
	}

	/** Returns the state, for another tab. */
	dump(): ClusterModelDump {
		return { ...this };
	}

	load(dump: ClusterModelDump, changes: Changes): void {
		Object.assign(this, dump);
		Object.assign(changes, {
			cluster: true,
			nodes: true,
			operations: true,
			events: true,
			incidents: true
		});
	}
}

export type ClusterModelDump = Omit<ClusterModel, 'apply' | 'dump' | 'load'>;

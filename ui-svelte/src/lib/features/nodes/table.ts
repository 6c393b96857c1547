// The columns, sorting and filtering of the node table. Pure functions.

import type { Node, State } from '$lib/api/types';

export interface Column {
	id: ColumnId;
	label: string;
	/** An explanation of the column, where its label is not enough. */
	hint?: string;
	numeric?: boolean;
	/** Whether it is shown by default. */
	shown: boolean;
	/** The sort key; null: unknown, sorted last in both directions. */
	value: (node: Node, now: number) => number | string | null;
}

export type ColumnId =
	| 'node'
	| 'role'
	| 'state'
	| 'log'
	| 'lag'
	| 'heartbeat'
	| 'cpu'
	| 'memory'
	| 'disk'
	| 'uptime'
	| 'term'
	| 'sync'
	| 'version'
	| 'pid';

export interface Sort {
	column: ColumnId;
	descending: boolean;
}

/** The leader comes first, then the other voters. */
const ROLE_ORDER: Record<string, number> = { leader: 0, candidate: 1, follower: 2, learner: 3 };

/** States that need attention come first. */
const STATE_ORDER: Record<State, number> = {
	crashed: 0,
	unhealthy: 1,
	unreachable: 1,
	removed: 2,
	decommissioning: 3,
	stopping: 4,
	starting: 5,
	stopped: 6,
	running: 7
};

export const STATE_LABEL: Record<State, string> = {
	running: 'Online',
	starting: 'Starting',
	unhealthy: 'Unhealthy',
	unreachable: 'Unreachable',
	crashed: 'Crashed',
	stopping: 'Stopping',
	stopped: 'Stopped',
	decommissioning: 'Decommissioning',
	removed: 'Removed'
};

export const COLUMNS: readonly Column[] = [
	{ id: 'node', label: 'Node', shown: true, value: (node) => node.id },
	{
		id: 'role',
		label: 'Role',
		shown: true,
		value: (node) => (node.role === null ? null : (ROLE_ORDER[node.role] ?? 9))
	},
	{ id: 'state', label: 'Status', shown: true, value: (node) => STATE_ORDER[node.state] },
	{ id: 'log', label: 'Log position', shown: true, value: (node) => node.last_log },
	{
		id: 'lag',
		label: 'Lag',
		hint: 'Log entries behind the leader',
		numeric: true,
		shown: true,
		value: (node) => node.lag
	},
	{
		id: 'heartbeat',
		label: 'Probe',
		hint: 'Response time of the last health check',
		numeric: true,
		shown: true,
		value: (node) => node.probe_rtt_ms
	},
	{
		id: 'cpu',
		label: 'CPU',
		hint: 'Percent of one core',
		numeric: true,
		shown: true,
		value: (node) => node.cpu
	},
	{ id: 'memory', label: 'Memory', numeric: true, shown: true, value: (node) => node.rss },
	{ id: 'disk', label: 'Disk', numeric: true, shown: true, value: (node) => node.disk },
	{ id: 'uptime', label: 'Uptime', numeric: true, shown: true, value: uptime },
	{ id: 'term', label: 'Term', numeric: true, shown: false, value: (node) => node.term },
	{
		id: 'sync',
		label: 'fsync p99',
		hint: '99th percentile of recent log fsyncs',
		numeric: true,
		shown: false,
		value: (node) => node.sync_p99_ms
	},
	{ id: 'version', label: 'Version', shown: false, value: (node) => node.version },
	{ id: 'pid', label: 'PID', numeric: true, shown: false, value: (node) => node.pid }
];

/** Returns the uptime of a node's process; null if none runs. */
export function uptime(node: Node, now: number): number | null {
	return node.pid === null || node.started === null ? null : Math.max(0, now - node.started);
}

const names = new Intl.Collator('en', { numeric: true });

/** Sorts the nodes by a column, and equal ones by name. */
export function sorted(nodes: readonly Node[], sort: Sort, now: number): Node[] {
	const value = COLUMNS.find((column) => column.id === sort.column)?.value ?? ((node) => node.id);
	const sign = sort.descending ? -1 : 1;
	return [...nodes].sort((a, b) => {
		const byName = names.compare(a.id, b.id);
		const [x, y] = [value(a, now), value(b, now)];
		if (x === null || y === null) {
			return x === y ? byName : Number(x === null) - Number(y === null);
		}
		const difference =
			typeof x === 'number' && typeof y === 'number' ? x - y : names.compare(String(x), String(y));
		return difference === 0 ? byName : sign * difference;
	});
}

/** Returns the nodes in a state whose fields contain all words of the search. */
export function filtered(nodes: readonly Node[], search: string, state: State | 'all'): Node[] {
	const words = search.toLowerCase().split(/\s+/).filter(Boolean);
	return nodes.filter((node) => {
		if (state !== 'all' && node.state !== state) return false;
		const { id, address, role, membership, version, error } = node;
		const text = [id, address, role, membership, version, error, STATE_LABEL[node.state]];
		const content = text.join(' ').toLowerCase();
		return words.every((word) => content.includes(word));
	});
}

/** Sorts by a column, or reverses the order. Numbers start with the largest. */
export function nextSort(current: Sort, column: Column): Sort {
	if (current.column !== column.id) {
		return { column: column.id, descending: column.numeric ?? false };
	}
	return { column: column.id, descending: !current.descending };
}

/** Converts a share of one core to whole percent. */
export function percent(share: number | null): number | null {
	return share === null ? null : Math.round(share * 100);
}

// The figures that the table of nodes and their cards show. Pure functions.

import type { Node } from '$lib/api/types';

export type ColumnId = 'lag' | 'heartbeat' | 'cpu' | 'memory' | 'disk' | 'uptime';

export interface Column {
	id: ColumnId;
	label: string;
	/** An explanation of the column, where its label is not enough. */
	hint?: string;
	/** Whether the table shows it only in a wide window. */
	wide?: boolean;
}

export const COLUMNS: readonly Column[] = [
	{ id: 'lag', label: 'Lag', hint: 'Log entries behind the leader' },
	{ id: 'heartbeat', label: 'Probe', hint: 'Response time of the last health check' },
	{ id: 'cpu', label: 'CPU', hint: 'Percent of one core', wide: true },
	{ id: 'memory', label: 'Memory', wide: true },
	{ id: 'disk', label: 'Disk' },
	{ id: 'uptime', label: 'Uptime' }
];

/** Returns the uptime of a node's process; null if none runs. */
export function uptime(node: Node, now: number): number | null {
	return node.pid === null || node.started === null ? null : Math.max(0, now - node.started);
}

/** Converts a share of one core to whole percent. */
export function percent(share: number | null): number | null {
	return share === null ? null : Math.round(share * 100);
}

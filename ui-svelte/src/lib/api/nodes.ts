// Nodes, the actions on them, and the operations that carry the actions out.

import { request } from './client';
import type { Cluster, DryRun, Members, Operation, Status } from './types';

export type Action =
	'start' | 'stop' | 'restart' | 'kill' | 'promote' | 'transfer' | 'replace' | 'decommission';

const nodePath = (id: string) => `/api/v1/nodes/${encodeURIComponent(id)}`;
const ROLLING_RESTART = '/api/v1/actions/rolling_restart';

export const getCluster = () => request<Cluster>('GET', '/api/v1/cluster');

export function addNode({ id, learner }: { id: string; learner: boolean }): Promise<Operation> {
	const membership = learner ? 'learner' : 'voter';
	return request('POST', '/api/v1/nodes', { json: { id, membership } });
}

export const act = (id: string, action: Action) =>
	request<Operation>('POST', `${nodePath(id)}/actions/${action}`);

export const dryRun = (id: string, action: Action, signal?: AbortSignal) =>
	request<DryRun>('POST', `${nodePath(id)}/actions/${action}`, {
		query: { dry_run: true },
		signal
	});

export const rollingRestart = () => request<Operation>('POST', ROLLING_RESTART);

export const dryRollingRestart = (signal?: AbortSignal) =>
	request<DryRun>('POST', ROLLING_RESTART, { query: { dry_run: true }, signal });

export const operation = (id: number) => request<Operation>('GET', `/api/v1/operations/${id}`);

export const cancelOperation = (id: number) =>
	request<Operation>('POST', `/api/v1/operations/${id}/cancel`);

/** The node's own status, and its view of the cluster. */
export const nodeStatus = (id: string, signal?: AbortSignal) =>
	request<Status>('GET', '/api/v1/status', { query: { node: id }, signal });

/** The members as the node sees them, and the nodes that it can reach. */
export const nodeMembers = (id: string, signal?: AbortSignal) =>
	request<Members>('GET', '/api/v1/members', { query: { node: id }, signal });

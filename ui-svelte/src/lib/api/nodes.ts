// Nodes, the actions on them, and the operations that carry the actions out.

import { request } from './client';
import type { Cluster, DryRun, Node, Operation } from './types';

export type NodeAction =
	'start' | 'stop' | 'restart' | 'kill' | 'promote' | 'transfer' | 'replace' | 'decommission';

const nodePath = (id: string) => `/api/v1/nodes/${encodeURIComponent(id)}`;
const ROLLING_RESTART = '/api/v1/actions/rolling_restart';

export const getCluster = () => request<Cluster>('GET', '/api/v1/cluster');

export function addNode({ id, learner }: { id: string; learner: boolean }): Promise<Operation> {
	const membership = learner ? 'learner' : 'voter';
	return request('POST', '/api/v1/nodes', { json: { id, membership } });
}

type Target = Pick<Node, 'id' | 'node_id' | 'managed'>;

/** Starts an operation of the launcher. */
export const act = (id: string, action: NodeAction) =>
	request<Operation>('POST', `${nodePath(id)}/actions/${action}`);

/** Promotes or removes a member that no launcher runs, or transfers leadership to it. */
export function changeMember({ node_id: to }: Target, action: NodeAction): Promise<unknown> {
	// By id: a new member may have the name by now. A learner may first have to catch up.
	const [path, timeoutMs] = [`/v1/members/${to}`, 60_000];
	if (action === 'promote') return request('POST', `${path}/promote`, { timeoutMs });
	if (action === 'decommission') return request('DELETE', path, { timeoutMs });
	return request('POST', '/v1/leader/transfer', { json: { to }, timeoutMs });
}

export const dryRun = ({ id, managed }: Target, action: NodeAction, signal?: AbortSignal) =>
	managed
		? request<DryRun>('POST', `${nodePath(id)}/actions/${action}`, {
				query: { dry_run: true },
				signal
			})
		: request<DryRun>('GET', `${nodePath(id)}/plan`, { query: { action }, signal });

export const rollingRestart = () => request<Operation>('POST', ROLLING_RESTART);

export const dryRollingRestart = (signal?: AbortSignal) =>
	request<DryRun>('POST', ROLLING_RESTART, { query: { dry_run: true }, signal });

export const operation = (id: number) => request<Operation>('GET', `/api/v1/operations/${id}`);

export const cancelOperation = (id: number) =>
	request<Operation>('POST', `/api/v1/operations/${id}/cancel`);

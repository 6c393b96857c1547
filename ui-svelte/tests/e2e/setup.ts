// What many tests begin with.

import type { Page } from '@playwright/test';
import type { Cluster } from './cluster';
import { PASSWORD } from './sign-in';

/** A cluster of one node whose launcher has a token, so that a test can manage its users. */
export const SECURED = { nodes: 1, token: 'a-token-of-enough-letters' };

export const button = (page: Page, name: string | RegExp) =>
	page.getByRole('button', { name, exact: true }).last();

export async function chooseFromKeyMenu(page: Page, name: string | RegExp): Promise<void> {
	await button(page, 'Key list actions').click();
	await page.getByRole('menuitem', { name }).click();
}

/** Adds a user with a role of the same name. A permission is `monitor`, or `read shop/`. */
export async function addUser(cluster: Cluster, name: string, ...allowed: string[]): Promise<void> {
	await grant(cluster, name, ...allowed);
	await cluster.json('PUT', `/v1/users/${name}`, { password: PASSWORD, roles: [name] });
}

export async function grant(cluster: Cluster, role: string, ...allowed: string[]): Promise<void> {
	const words = allowed.map((permission) => permission.split(' '));
	const permissions = words.map(([allow, prefix]) => ({ allow, prefix }));
	await cluster.json('PUT', `/v1/roles/${role}`, { permissions });
}

export const addAdministrator = (cluster: Cluster) =>
	addUser(cluster, 'ada', 'read', 'write', 'operator', 'admin');

export async function revisionOf(cluster: Cluster): Promise<number> {
	return (await cluster.json<{ revision: number }>('GET', '/v1/revision')).revision;
}

/** Writes the keys `prefix` + 0, 1, 2 and so on. */
export async function putMany(cluster: Cluster, prefix: string, count: number, value = 'v') {
	const perTransaction = Math.max(1, Math.min(500, Math.floor(1e6 / value.length)));
	for (let first = 0; first < count; first += perTransaction) {
		const length = Math.min(perTransaction, count - first);
		const success = Array.from({ length }, (_, n) => ({
			put: { key: prefix + (first + n), value }
		}));
		await cluster.json('POST', '/v1/txn', { compare: [], success });
	}
}

// Users: who has changed a key, and whether permissions are enforced.

import { spawn } from 'node:child_process';
import { join } from 'node:path';
import { SERVER } from './cluster';
import { enterValue } from './editor';
import { expect, test, until } from './fixtures';
import { PASSWORD, signIn } from './sign-in';

test('users without enforced permissions are warned about', async ({ page }) => {
	let enforced = false;
	const users = [{ name: 'ada', roles: [], has_password: true }];
	await page.route('**/v1/users', (route) => route.fulfill({ json: { users, enforced } }));
	await page.goto('/access');
	const warning = page.getByRole('status').filter({ hasText: 'Permissions are not enforced' });
	await expect(warning).toContainText('etcdctl auth enable');
	enforced = true;
	await page.reload();
	await expect(page.getByRole('button', { name: 'Remove ada' })).toBeVisible();
	await expect(warning).toHaveCount(0);
});

test.describe('with a user', () => {
	test.use({ clusterOptions: { nodes: 1, token: 'a-token-of-enough-letters' } });

	test('versions and changes name who made them', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		const { revision } = await cluster.json<{ revision: number }>('PUT', '/v1/kv/config%2Fa', 1);
		const permissions = ['read', 'write', 'operator', 'admin'].map((allow) => ({ allow }));
		await cluster.json('PUT', '/v1/roles/all', { permissions });
		await cluster.json('PUT', '/v1/users/ada', { password: PASSWORD, roles: ['all'] });
		await page.goto('/data?key=config%2Fa');
		await signIn(page, 'ada');

		const detail = page.getByRole('region', { name: 'Key details' });
		await detail.getByRole('button', { name: 'Edit' }).click();
		await enterValue(detail, '2');
		await detail.getByRole('button', { name: 'Save' }).click();
		await detail.getByText('History', { exact: true }).click();
		await expect(detail.getByRole('button', { name: /^Version 2/ })).toContainText('by ada');

		await page.goto(`/data?prefix=config%2F&at=${revision}`);
		await page.getByRole('button', { name: 'Changes since' }).click();
		await expect(page.getByRole('dialog').getByRole('cell', { name: 'ada' })).toBeVisible();
	});
});

test.describe('invitations', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('a node joins with the command that is shown, unless it was revoked @smoke', async ({
		page,
		cluster
	}) => {
		await cluster.put('invited', 'ready');
		await page.goto('/access');
		const list = page.getByRole('list', { name: 'Invitations' });
		const invite = async () => {
			await page.getByRole('button', { name: 'Invite a node' }).click();
			const command = await list.locator('code').innerText();
			return command
				.replace('NAME', 'guest')
				.replace('DIR', join(cluster.directory, 'guest'))
				.split(' ')
				.slice(1);
		};
		const run = (args: string[]) =>
			spawn(SERVER, args, { env: {}, stdio: 'ignore', timeout: 60_000 });

		const revoked = await invite();
		// The server lists the invitation, but not its token.
		await page.reload();
		await expect(list).toContainText('Expires');
		await expect(list.locator('code')).toHaveCount(0);
		await list.getByRole('button', { name: 'Revoke the invitation' }).click();
		await expect(list).not.toContainText('Expires');
		const refused = run(revoked);
		await until('it is refused', () => refused.exitCode === 1);

		const node = run(await invite());
		try {
			await until('it is a member', async () => {
				const { members } = await cluster.json<{ members: { name: string }[] }>(
					'GET',
					'/v1/members'
				);
				return members.some(({ name }) => name === 'guest');
			});
			// The launcher does not run it, and lists it all the same.
			await page.getByRole('link', { name: /^Nodes/ }).click();
			await expect(page.locator('tbody[data-node="guest"]')).toContainText('Online');
			await expect(cluster.json('POST', '/api/control/add', { node_id: 'guest' })).rejects.toThrow(
				'already exists'
			);
		} finally {
			node.kill('SIGKILL');
		}
	});
});

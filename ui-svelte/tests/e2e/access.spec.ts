// Users, roles and tokens, and what ends when a user signs out.

import { spawn } from 'node:child_process';
import { join } from 'node:path';
import type { Role, User } from '../../src/lib/api/access';
import { SERVER, type Cluster } from './cluster';
import { editor, enterValue } from './editor';
import { expect, test, until } from './fixtures';
import { enterPassword, PASSWORD, signIn, signInPage } from './sign-in';
import { button } from './setup';

const DAY_MS = 86_400_000;

/** Adds the administrator `ada`, and `grace`, who may only read and write. */
async function addUsers(cluster: Cluster): Promise<void> {
	const users = { ada: ['read', 'write', 'operator', 'admin'], grace: ['read', 'write'] };
	for (const [name, allowed] of Object.entries(users)) {
		const permissions = allowed.map((allow) => ({ allow }));
		await cluster.json('PUT', `/v1/roles/${name}s`, { permissions });
		await cluster.json('PUT', `/v1/users/${name}`, { password: PASSWORD, roles: [`${name}s`] });
	}
}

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

test.describe('without users', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('the suggested administrator can open Data', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /^\/(api|v1)\//);
		await cluster.json('PUT', '/v1/kv/greeting', 'hello');
		await page.goto('/access');
		await expect(page.getByText('read, write, operator and admin')).toBeVisible();
		await button(page, 'Add role').click();
		await button(page, 'Save').click();
		await expect(page.getByRole('dialog')).toBeHidden();

		await button(page, 'Add user').click();
		const dialog = page.getByRole('dialog', { name: 'Add user' });
		await dialog.getByLabel('Name').fill('ada');
		await dialog.getByLabel('Password').fill(PASSWORD);
		await dialog.getByLabel('admin').check();
		await button(page, 'Save').click();
		await signIn(page, 'ada');

		await page.goto('/data?key=greeting');
		await expect(page.getByRole('region', { name: 'Key details' })).toContainText('hello');
	});
});

test.describe('with a user', () => {
	test.use({ clusterOptions: { nodes: 1, token: 'a-token-of-enough-letters' } });

	test('versions and changes name who made them', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		const { revision } = await cluster.json<{ revision: number }>('PUT', '/v1/kv/config%2Fa', 1);
		await addUsers(cluster);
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
		await expect(page.getByRole('dialog').getByRole('listitem')).toContainText('by ada');
	});

	test('adding never overwrites, and editing never recreates @smoke', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectStatus(401, /me$/);
		for (const status of [404, 409]) checks.expectStatus(status, /^\/v1\/(users|roles|tokens)/);
		await addUsers(cluster);
		await page.goto('/access');
		await signIn(page, 'ada');
		const dialog = page.getByRole('dialog');

		for (const [kind, name] of [
			['user', 'grace'],
			['role', 'graces']
		] as const) {
			const list = () => cluster.json<Record<string, (User | Role)[]>>('GET', `/v1/${kind}s`);
			const before = await list();
			await button(page, `Add ${kind}`).click();
			await dialog.getByLabel('Name').fill(name);
			await button(page, 'Save').click();
			await expect(dialog.getByRole('alert')).toContainText('already exists');
			expect(await list()).toEqual(before);
			await button(page, 'Cancel').click();

			await button(page, name).click();
			await expect(dialog).toBeVisible();
			await cluster.json('DELETE', `/v1/${kind}s/${name}`);
			await button(page, 'Save').click();
			await expect(dialog.getByRole('alert')).toContainText(`The ${kind} was not saved`);
			expect((await list())[`${kind}s`]).toHaveLength(1);
			await button(page, 'Cancel').click();
			await expect(button(page, name)).toHaveCount(0);
		}

		await cluster.json('POST', '/v1/tokens', { user: 'ada', name: 'ci' });
		await page.getByLabel('Name of the new token').fill('ci');
		await button(page, 'Create token').click();
		await expect(page.getByRole('alert')).toContainText('The token ada/ci was not created');
	});

	test('an edit does not bring back what was revoked meanwhile', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectStatus(401, /me$/);
		await addUsers(cluster);
		await page.goto('/access');
		await signIn(page, 'ada');
		const dialog = page.getByRole('dialog');

		// So many roles that the dialog scrolls.
		for (let n = 0; n < 30; n += 1)
			await cluster.json('PUT', `/v1/roles/r${n}`, { permissions: [] });

		await button(page, 'grace').click();
		await dialog.getByLabel('New password').fill(PASSWORD);
		await cluster.json('PUT', '/v1/users/grace', { roles: [] });
		checks.expectStatus(412, /^\/v1\/(users|roles)/);
		await button(page, 'Save').click();
		await expect(dialog).toContainText('The user has changed since you opened it');
		await expect(dialog.getByRole('alert')).toBeInViewport();
		await button(page, 'Cancel').click();
		const { users } = await cluster.json<{ users: User[] }>('GET', '/v1/users');
		expect(users.find(({ name }) => name === 'grace')?.roles).toEqual([]);

		await cluster.json('PUT', '/v1/roles/graces', { permissions: [{ allow: 'monitor' }] });
		await button(page, 'graces').click();
		await expect(dialog.getByLabel('Permissions')).toHaveValue('monitor');

		await cluster.json('PUT', '/v1/roles/graces', { permissions: [] });
		await button(page, 'Save').click();
		await expect(dialog).toContainText('The role has changed since you opened it');
		await button(page, 'Cancel').click();
		await button(page, 'graces').click();
		await expect(dialog.getByLabel('Permissions')).toHaveValue('');
	});

	test('a user without admin changes their password, and stays signed in @smoke', async ({
		page,
		context,
		cluster,
		checks
	}) => {
		checks.expectStatus(401, /me$/);
		checks.expectStatus(403, /password$/);
		await addUsers(cluster);
		await cluster.json('PATCH', '/v1/settings', { name: 'shop' });
		await page.goto('/access');
		await expect(page).toHaveTitle(`Sign in · ${new URL(cluster.url).host} · Axon`);
		await signIn(page, 'grace');
		await expect(page).toHaveTitle('Access · shop · Axon');
		const other = await context.newPage();
		await other.goto('/settings');

		const password = 'another long password';
		await button(page, 'Change password').click();
		await page.getByLabel('Current password').fill('a wrong password');
		await page.getByLabel('New password', { exact: true }).fill(password);
		await page.getByLabel('Repeat the new password').fill(password);
		await button(page, 'Change password').click();
		await expect(page.getByRole('alert')).toContainText('The password was not changed');
		await page.getByLabel('Current password').fill(PASSWORD);
		await button(page, 'Change password').click();
		await expect(page.getByText('Password changed')).toBeVisible();

		for (const tab of [page, other]) {
			await tab.getByRole('link', { name: 'Data' }).click();
			await expect(button(tab, 'New key')).toBeEnabled();
			await expect(signInPage(tab)).toBeHidden();
		}
		await cluster.json('POST', '/v1/login', { user: 'grace', password });
	});

	test('a token warns its owner and administrators until it is rotated', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectStatus(401, /me$/);
		await addUsers(cluster);
		await cluster.json('POST', '/v1/tokens', { user: 'grace', name: 'ci', expires_in_days: 30 });
		// Without `monitor`, the page goes by the browser's clock.
		await cluster.json('PUT', '/v1/roles/adas', { permissions: [{ allow: 'admin' }] });
		await page.clock.setSystemTime(Date.now() + 24.5 * DAY_MS);
		const warning = page.getByText('The token ci of grace expires in 5 days');

		await page.goto('/settings');
		await signIn(page, 'grace');
		await expect(warning).toBeVisible();
		await button(page, 'Dismiss').click();
		await expect(warning).toBeHidden();

		// A session that could not be revoked must not look ended.
		checks.expectDown();
		await page.route('**/v1/logout', (route) => route.abort('connectionreset'), { times: 1 });
		await page.getByRole('button', { name: /^Sign out/ }).click();
		await expect(page.getByText('You may have been signed out')).toBeVisible();
		await page.getByRole('button', { name: /^Sign out/ }).click();

		await signIn(page, 'ada');
		await expect(warning).toBeVisible();
		await page.getByRole('link', { name: 'Show tokens' }).click();
		const listed = page.getByRole('list', { name: 'Tokens' }).getByRole('listitem');
		await expect(listed).toBeInViewport();
		await expect(listed).toContainText([/grace\/ci\s+Expires in 5 days/]);

		await page.clock.setSystemTime(Date.now());
		await button(page, 'Rotate grace/ci').click();
		await button(page, 'Rotate').click();
		await expect(page.getByText('Copy the token grace/ci now')).toBeVisible();
		await expect(listed).toHaveCount(1);
		// The previous token expires within an hour, and that is no reason to warn.
		await expect(listed).not.toContainText('Expires');
	});

	test('drafts outlast a session, but neither a sign-out nor their user @smoke', async ({
		page,
		context,
		cluster,
		checks
	}) => {
		checks.expectStatus(401, /./);
		await addUsers(cluster);
		await cluster.put('a', 'stored');
		const other = await context.newPage();
		const tabs = [page, other];

		const type = async () => {
			for (const tab of tabs) {
				await tab.goto('/data?key=a');
				await button(tab, 'Edit').click();
				await enterValue(tab, 'a secret');
			}
		};
		const expectNoDrafts = async () => {
			for (const tab of tabs) {
				await expect(button(tab, 'Edit')).toBeVisible();
				await expect(editor(tab)).toHaveCount(0);
				expect(await tab.evaluate(() => JSON.stringify(sessionStorage))).not.toContain('secret');
			}
		};
		// A new password revokes the login tokens of a user.
		const expire = async () => {
			await cluster.json('PUT', '/v1/users/grace', { password: PASSWORD });
			await expect(async () => {
				await page.reload();
				await expect(signInPage(page)).toBeVisible({ timeout: 2_000 });
			}).toPass();
		};

		await page.goto('/');
		await signIn(page, 'grace');
		await type();
		await page.getByRole('button', { name: /^Sign out/ }).click();
		await expect(signInPage(other)).toBeVisible();
		await signIn(page, 'grace');
		await expectNoDrafts();

		await type();
		await expire();
		await signIn(page, 'grace');
		for (const tab of tabs) await expect(editor(tab)).toHaveText('a secret');

		await expire();
		await enterPassword(page, 'ada');
		await expectNoDrafts();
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
				.replace('axon-server', SERVER)
				.split(' ');
		};
		const run = (words: string[]) =>
			spawn('env', ['-i', ...words], { stdio: 'ignore', timeout: 60_000 });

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
			await page.getByRole('link', { name: /^Overview/ }).click();
			await expect(page.locator('tbody[data-node="guest"]')).toContainText('Online');
			await expect(cluster.json('POST', '/api/control/add', { node_id: 'guest' })).rejects.toThrow(
				'already exists'
			);
		} finally {
			node.kill('SIGKILL');
		}
	});
});

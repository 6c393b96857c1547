// Every action is sent once, and says whether it was done, not done, or may have been.

import type { Locator, Page } from '@playwright/test';
import { detail, enterValue } from './editor';
import { expect, test, until, type Cluster } from './fixtures';
import {
	breakOnce,
	countRequests,
	holdResponses,
	loseResponses,
	resendRequests,
	timeOutInProxy,
	type Call
} from './network';
import { addAdministrator, addUser, button, chooseFromKeyMenu, grant, SECURED } from './setup';
import { PASSWORD, signIn } from './sign-in';

interface Case {
	call: Call;
	/** Sets it up for a new `name`, and returns the button that runs it. */
	prepare: (page: Page, cluster: Cluster, name: string) => Promise<Locator>;
}

const dialog = (page: Page) => page.getByRole('dialog').last();

async function open(page: Page, path: string, ...buttons: string[]) {
	await page.goto(path);
	for (const name of buttons) await button(page, name).click();
}

async function typeWord(page: Page, word: string, confirm: string) {
	await page.getByLabel(/to confirm$/).fill(word);
	return button(page, confirm);
}

const token = (cluster: Cluster, name: string) =>
	cluster.json('POST', '/v1/tokens', { user: 'ada', name });

const ON_DATA: Record<string, Case> = {
	'creating a key': {
		call: 'PUT /v1/kv/',
		async prepare(page, _, name) {
			await open(page, '/data', 'New key');
			await page.getByLabel('Key', { exact: true }).fill(name);
			return button(page, 'Create key');
		}
	},
	'saving a value': {
		call: 'PUT /v1/kv/',
		async prepare(page, cluster, name) {
			await cluster.put(name, 'old');
			await open(page, `/data?key=${name}`, 'Edit');
			await enterValue(page, 'new');
			return button(page, 'Save');
		}
	},
	'deleting a key': {
		call: 'DELETE /v1/kv/',
		async prepare(page, cluster, name) {
			await cluster.put(name, 'old');
			await open(page, `/data?key=${name}`, 'Delete');
			return button(page, 'Delete key');
		}
	},
	'undoing a delete from its toast': {
		call: 'POST /v1/undo',
		async prepare(page, cluster, name) {
			await cluster.put(name, 'old');
			await open(page, `/data?key=${name}`, 'Delete', 'Delete key');
			return button(page, 'Undo');
		}
	},
	'restoring a version': {
		call: 'PUT /v1/kv/',
		async prepare(page, cluster, name) {
			for (const value of ['one', 'two']) await cluster.put(name, value);
			await page.goto(`/data?key=${name}&view=history`);
			return detail(page).getByRole('button', { name: 'Restore version 1' });
		}
	},
	'deleting selected keys': {
		call: 'POST /v1/txn',
		async prepare(page, cluster, name) {
			await cluster.put(`${name}/a`, 'old');
			await page.goto(`/data?prefix=${name}/`);
			await page.getByRole('checkbox', { name: /^Select / }).click();
			await button(page, 'Delete').click();
			return button(page, 'Delete 1 key');
		}
	},
	'deleting a prefix': {
		call: 'DELETE /v1/kv?',
		async prepare(page, cluster, name) {
			await cluster.put(`${name}/a`, 'old');
			await page.goto(`/data?prefix=${name}/`);
			await chooseFromKeyMenu(page, /^Delete all/);
			return typeWord(page, `${name}/`, 'Delete keys');
		}
	},
	importing: {
		call: 'POST /v1/import',
		async prepare(page, _, name) {
			await open(page, '/data', 'Import');
			const buffer = Buffer.from(JSON.stringify({ key: name, value: 'v' }));
			await page
				.getByLabel('File to import')
				.setInputFiles({ name: 'a.jsonl', mimeType: '', buffer });
			return button(page, 'Import 1 key');
		}
	},
	'undoing changes': {
		call: 'POST /v1/undo',
		async prepare(page, cluster, name) {
			await cluster.put(`${name}/a`, 'new');
			await page.goto(`/data?prefix=${name}/`);
			await chooseFromKeyMenu(page, /^Undo changes/);
			await button(page, 'Preview').click();
			return button(page, 'Delete 1 key');
		}
	},
	'revoking a lease': {
		call: 'DELETE /v1/leases/',
		async prepare(page, cluster) {
			const { id } = await cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
			await open(page, '/leases', `Revoke ${id}`);
			return button(page, 'Revoke lease');
		}
	}
};

const ON_ACCESS: Record<string, Case> = {
	'adding a user': {
		call: 'PUT /v1/users/',
		async prepare(page, _, name) {
			await open(page, '/access', 'Add user');
			await dialog(page).getByLabel('Name').fill(name);
			return button(page, 'Save');
		}
	},
	'removing a user': {
		call: 'DELETE /v1/users/',
		async prepare(page, cluster, name) {
			await cluster.json('PUT', `/v1/users/${name}`, {});
			await open(page, '/access', `Remove ${name}`);
			return typeWord(page, name, 'Remove');
		}
	},
	'adding a role': {
		call: 'PUT /v1/roles/',
		async prepare(page, _, name) {
			await open(page, '/access', 'Add role');
			await dialog(page).getByLabel('Name').fill(name);
			return button(page, 'Save');
		}
	},
	'removing a role': {
		call: 'DELETE /v1/roles/',
		async prepare(page, cluster, name) {
			await grant(cluster, name, 'read');
			await open(page, '/access', `Remove ${name}`);
			return typeWord(page, name, 'Remove');
		}
	},
	'creating a token': {
		call: 'POST /v1/tokens',
		async prepare(page, _, name) {
			await page.goto('/access');
			await page.getByLabel('Name of the new token').fill(name);
			return button(page, 'Create token');
		}
	},
	'rotating a token': {
		call: 'POST /v1/tokens',
		async prepare(page, cluster, name) {
			await token(cluster, name);
			await open(page, '/access', `Rotate ada/${name}`);
			return button(page, 'Rotate');
		}
	},
	'revoking a token': {
		call: 'DELETE /v1/tokens/',
		async prepare(page, cluster, name) {
			await token(cluster, name);
			await open(page, '/access', `Revoke ada/${name}`);
			return button(page, 'Revoke');
		}
	},
	'inviting a node': {
		call: 'POST /v1/invitations',
		async prepare(page) {
			await page.goto('/access');
			return button(page, 'Invite a node');
		}
	},
	'revoking an invitation': {
		call: 'DELETE /v1/invitations/',
		async prepare(page, cluster) {
			await cluster.json('POST', '/v1/invitations');
			await page.goto('/access');
			return button(page, 'Revoke the invitation');
		}
	}
};

const ON_CLUSTER: Record<string, Case> = {
	'adding a quota': {
		call: 'PUT /v1/quotas',
		async prepare(page, _, name) {
			await open(page, '/usage', 'Add quota');
			await dialog(page).getByLabel('Prefix').fill(name);
			await dialog(page).getByLabel('Maximum number of keys').fill('5');
			return button(page, 'Save');
		}
	},
	'removing a quota': {
		call: 'DELETE /v1/quotas',
		async prepare(page, cluster, name) {
			await cluster.json('PUT', `/v1/quotas?prefix=${name}`, { keys_max: 5 });
			await open(page, '/usage', `Remove the quota for ${name}`);
			return button(page, 'Remove quota');
		}
	},
	'saving settings': {
		call: 'PATCH /v1/settings',
		async prepare(page, _, name) {
			await page.goto('/settings');
			await page.getByLabel('Name').fill(name);
			return button(page, 'Save');
		}
	},
	'saving the webhook': {
		call: 'PUT /api/v1/alerts',
		async prepare(page) {
			await open(page, '/events', 'Alerts');
			return button(page, 'Save');
		}
	},
	'adding a node': {
		call: 'POST /api/v1/nodes',
		async prepare(page, _, name) {
			await open(page, '/', 'Add node');
			await dialog(page).getByLabel('Name').fill(name);
			await dialog(page).getByLabel('Learner only').check();
			return button(page, 'Add node');
		}
	},
	'stopping a node': {
		call: 'POST /api/v1/nodes/',
		async prepare(page, cluster, name) {
			await cluster.addNode(name, 'learner');
			await open(page, `/nodes/${name}`, 'Stop');
			return button(page, `Stop ${name}`);
		}
	},
	'starting a node': {
		call: 'POST /api/v1/nodes/',
		async prepare(page, cluster, name) {
			await cluster.addNode(name, 'learner');
			await cluster.act(name, 'stop');
			await page.goto(`/nodes/${name}`);
			return button(page, 'Start');
		}
	},
	'a rolling restart': {
		call: 'POST /api/v1/actions/rolling_restart',
		async prepare(page, cluster) {
			if ((await cluster.nodes()).length === 1) await cluster.addNodes('node2', 'node3');
			await until('the last one has ended', async () => {
				const operations = await cluster.json<{ state: string }[]>('GET', '/api/v1/operations');
				return operations.every(({ state }) => state !== 'running');
			});
			await open(page, '/', 'Rolling restart');
			return button(page, 'Restart all nodes');
		}
	}
};

test.describe('with an administrator', () => {
	test.use({ clusterOptions: SECURED });

	test.beforeEach(async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		await addAdministrator(cluster);
		await page.goto('/settings');
		await signIn(page, 'ada');
	});

	for (const [what, { call, prepare }] of Object.entries({
		...ON_DATA,
		...ON_ACCESS,
		...ON_CLUSTER
	})) {
		test(`${what} is sent once, and may have been done if its response is lost`, async ({
			page,
			cluster,
			checks
		}) => {
			test.slow(what === 'a rolling restart', 'It restarts three nodes five times');
			checks.expectDown();
			for (const status of [404, 504]) checks.expectStatus(status, /./);
			const sent = await countRequests(page, call);
			const unknown = page.getByText(/may have been/);
			const notDone = page.getByText(
				/(was|were|could) not (?!the leader)|Not saved|failed|Cancelled\./
			);

			// The second click comes when the first one has had its effect.
			const doubled = await prepare(page, cluster, 'doubled');
			await expect(doubled).toBeEnabled();
			await doubled.click();
			await until('it is sent', () => sent.count > 0);
			await page.waitForTimeout(150);
			await page.mouse.down({ clickCount: 2 });
			await page.mouse.up({ clickCount: 2 });
			await page.waitForTimeout(300);
			expect(sent.count).toBe(1);
			await expect(notDone).toHaveCount(0);

			for (const [name, lose] of Object.entries({ lost: loseResponses, proxied: timeOutInProxy })) {
				const trigger = await prepare(page, cluster, name);
				const heal = await lose(page, call);
				await trigger.click();
				await expect(unknown).toBeVisible();
				await expect(notDone).toHaveCount(0);
				heal();
			}

			const resent = await prepare(page, cluster, 'resent');
			const { answered, heal } = await resendRequests(page, call);
			await resent.click();
			await until('it is answered', () => answered.count > 0);
			await page.waitForTimeout(300);
			await expect(notDone).toHaveCount(0);
			heal();

			// Clicks during a slow response do nothing.
			const slow = await prepare(page, cluster, 'slow');
			const held = await holdResponses(page, call);
			const pressed = await slow.elementHandle();
			await slow.click();
			await until('it is applied', () => held.count > 0);
			await pressed?.evaluate((element: HTMLElement) => element.isConnected && element.click());
			await page.waitForTimeout(300);
			expect(held.count).toBe(1);
			held.release();
			await expect(unknown).toHaveCount(0);
		});
	}

	test('a retry that finds nothing to remove does not deny the first attempt @smoke', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectDown();
		checks.expectStatus(404, /users/);
		await addUser(cluster, 'grace', 'read');
		await page.reload();
		await page.goto('/access');
		await page.getByRole('button', { name: 'Remove grace' }).first().click();
		const remove = await typeWord(page, 'grace', 'Remove');

		const heal = await loseResponses(page, 'DELETE /v1/users/');
		await remove.click();
		await expect(page.getByRole('alert')).toContainText('The user grace may have been removed');
		heal();
		await remove.click();
		await expect(page.getByRole('alert')).toContainText(/may have been removed\s+The retry failed/);
	});

	for (const host of ['launcher', 'node']) {
		test(`a ${host} rotates a token once, although the browser resends the request`, async ({
			page,
			cluster,
			checks
		}) => {
			checks.expectDown();
			checks.expectStatus(504, /tokens/);
			const { token: used } = (await token(cluster, 'ci')) as { token: string };
			const { address } = await cluster.node('node1');
			const isNode = host === 'node';
			const relay = await breakOnce(isNode ? `http://${address}` : cluster.url, 'POST /v1/tokens');

			try {
				await page.goto(`${relay.url}${isNode ? '/ui' : ''}/access`);
				await signIn(page, 'ada');
				for (const name of ['Rotate ada/ci', 'Rotate']) await button(page, name).click();
				await expect(page.getByText('may have been rotated')).toBeVisible();
				expect(relay.sent.count).toBe(2);

				const headers = { authorization: `Bearer ${used}` };
				expect((await fetch(`${cluster.url}/v1/me`, { headers })).status).toBe(200);
				await page.goto('about:blank');
			} finally {
				relay.close();
			}
		});
	}

	test('a failure is shown although its dialog was closed', async ({ page, checks }) => {
		checks.expectStatus(409, /users/);
		await open(page, '/access', 'Add user');
		await dialog(page).getByLabel('Name').fill('ada');
		const held = await holdResponses(page, 'PUT /v1/users/');
		await button(page, 'Save').click();
		await page.keyboard.press('Escape');
		await expect(page.getByRole('dialog')).toHaveCount(0);
		held.release();
		await expect(page.getByRole('alert')).toContainText('The user was not saved');
	});

	test('a lost response to a new password says that it may have been changed', async ({
		page,
		checks
	}) => {
		checks.expectDown();
		checks.expectStatus(401, /./);
		await open(page, '/access', 'Change password');
		await page.getByLabel('Current password').fill(PASSWORD);
		await page.getByLabel('New password', { exact: true }).fill('another long password');
		await page.getByLabel('Repeat the new password').fill('another long password');
		await loseResponses(page, 'PUT /v1/me/password');
		await button(page, 'Change password').click();
		await expect(page.getByText('The password may have been changed')).toBeAttached();
	});

	test('the last user cannot be removed', async ({ page }) => {
		await page.goto('/access');
		await page.getByRole('button', { name: 'Remove ada' }).first().click();
		await expect(dialog(page)).toContainText('Add another one first');
		await expect(await typeWord(page, 'ada', 'Remove')).toBeDisabled();
	});

	test('the list of tokens shows what is still valid', async ({ page, cluster }) => {
		await token(cluster, 'ci');
		await open(page, '/access', 'Rotate ada/ci', 'Rotate');
		await expect(page.getByRole('list', { name: 'Tokens' })).toContainText(
			'The previous token is valid until'
		);

		await button(page, 'Rotate ada/ci').click();
		await expect(dialog(page)).toContainText('will stop working immediately');
		await button(page, 'Cancel').click();

		await expect(page.getByText('Copy the token ada/ci now')).toBeVisible();
		await button(page, 'Revoke ada/ci').click();
		await button(page, 'Revoke').click();
		await expect(page.getByText('No tokens yet')).toBeVisible();
		await expect(page.getByText('Copy the token')).toHaveCount(0);
	});
});

test('a key that is attached to a lease during its revocation is shown first', async ({
	page,
	cluster
}) => {
	const { id } = await cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
	await open(page, '/leases', `Revoke ${id}`);
	await expect(dialog(page)).toContainText('No keys are attached');

	await cluster.json('PUT', `/v1/kv/attached-late?lease=${id}`, 1);
	await expect(dialog(page)).toContainText('attached-late');
	await cluster.json('DELETE', `/v1/leases/${id}`);
});

test.describe('on a cluster that may break', () => {
	test.use({ clusterOptions: { own: true } });

	test('fewer voters are confirmed with their effect, and recorded', async ({ page, cluster }) => {
		await page.goto('/settings');
		await page.getByLabel('Voters').fill('1');
		await button(page, 'Save').click();
		await expect(dialog(page)).toContainText('tolerates 0 failures instead of 1');
		expect((await cluster.json<{ voters: number }>('GET', '/v1/settings')).voters).toBe(3);

		await button(page, 'Reduce voters').click();
		await expect(page.getByText('Settings saved')).toBeVisible();
		await page.goto('/events');
		await expect(page.getByText('An operator changed the settings: voters=1')).toBeVisible();
	});

	test('a node whose adding is cancelled does not become a voter', async ({ page, cluster }) => {
		for (const name of ['node2', 'node3']) await cluster.act(name, 'stop');
		await open(page, '/', 'Add node');
		await expect(dialog(page)).toContainText('can’t join until the quorum is restored');
		await button(page, 'Add node').click();
		await expect(dialog(page).getByRole('listitem').nth(1)).toHaveAttribute('aria-current', 'step');
		await button(page, 'Cancel operation').click();
		await expect(dialog(page)).toContainText('node4 will be stopped');
		await button(page, 'Cancel operation').click();

		await until('it is stopped', async () => (await cluster.node('node4')).state === 'stopped');
		await cluster.json('POST', '/api/v1/nodes/node2/actions/start');
		await cluster.act('node3', 'start');
		expect((await cluster.shape()).voters.toSorted()).toEqual(['node1', 'node2', 'node3']);
		await cluster.act('node4', 'decommission');
		await cluster.ready(3);
	});

	test('the restart of a hung node waits in the step that stops it', async ({ page, cluster }) => {
		const hung = await cluster.follower();
		await cluster.freeze(hung);
		const { id } = await cluster.json<{ id: number }>(
			'POST',
			`/api/v1/nodes/${hung}/actions/restart`
		);
		await page.goto(`/operations/${id}`);
		await expect(page.locator('[aria-current="step"]')).toContainText(
			/Stop.* ([2-9]|\d\d)(\.\d)? s/s
		);
	});
});

test('deleting a prefix spares the keys that came after its count', async ({ page, cluster }) => {
	await cluster.put('counted/a', '');
	await page.goto('/data?prefix=counted/');
	await chooseFromKeyMenu(page, /^Delete/);
	await expect(dialog(page)).toContainText('1 key');

	await cluster.put('counted/b', 'later');
	await (await typeWord(page, 'counted/', 'Delete keys')).click();
	await expect(dialog(page)).toContainText('Deleted 1 key');
	expect(await cluster.get('counted/b')).toBe('later');
});

test('the undo of a toast can be used above a sheet', async ({ page, cluster }) => {
	for (const value of ['first', 'second']) await cluster.put('narrow', value);
	await page.setViewportSize({ width: 900, height: 700 });
	await open(page, '/data?key=narrow&view=history', 'Restore version 1', 'Undo');
	await until('it is undone', async () => (await cluster.get('narrow')) === 'second');
});

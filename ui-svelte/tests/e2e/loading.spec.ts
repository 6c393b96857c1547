// Data that is old, partial or missing says so.

import { detail, row } from './editor';
import { expect, test, until } from './fixtures';
import { dropRequests, holdResponses, type Call } from './network';
import {
	addAdministrator,
	addUser,
	button,
	chooseFromKeyMenu,
	grant,
	putMany,
	revisionOf,
	SECURED
} from './setup';
import { PASSWORD, signIn, signInPage } from './sign-in';

interface Load {
	path: string;
	call: Call;
	what: string;
	/** What the page would say if it took the failure for an empty result. */
	empty?: RegExp;
	isPolled?: boolean;
}

const LOADS: Load[] = [
	{
		path: '/access',
		call: 'GET /v1/roles',
		what: 'The users and roles',
		empty: /No (users|roles)/
	},
	{
		path: '/access',
		call: 'GET /v1/tokens',
		what: 'The tokens',
		empty: /No tokens/,
		isPolled: true
	},
	{ path: '/access', call: 'GET /v1/invitations', what: 'The invitations', isPolled: true },
	{
		path: '/leases',
		call: 'GET /v1/leases',
		what: 'The leases',
		empty: /No leases/,
		isPolled: true
	},
	{
		path: '/usage',
		call: 'GET /v1/quotas',
		what: 'The quotas',
		empty: /No quotas/,
		isPolled: true
	},
	{ path: '/usage', call: 'GET /v1/usage', what: 'The load', empty: /No requests/, isPolled: true },
	{
		path: '/usage',
		call: 'GET /v1/space',
		what: 'The storage usage',
		empty: /\b0 keys/,
		isPolled: true
	},
	{ path: '/settings', call: 'GET /v1/settings', what: 'The settings', isPolled: true },
	{ path: '/events', call: 'GET /api/v1/incidents', what: 'The incidents', empty: /No incidents/ },
	{ path: '/events', call: 'GET /api/v1/events', what: 'The events', empty: /No events/ },
	{ path: '/data', call: 'GET /v1/kv', what: 'The keys', empty: /No keys/ }
];

test.describe('with users', () => {
	test.use({ clusterOptions: SECURED });

	test.beforeEach(async ({ cluster, checks }) => {
		checks.expectStatus(401, /./);
		await addAdministrator(cluster);
	});

	for (const { path, call, what, empty, isPolled } of LOADS) {
		test(`${what.toLowerCase()}: slow, failed and stale are not shown as current`, async ({
			page,
			checks
		}) => {
			checks.expectDown();
			const alert = (text: RegExp) =>
				page.getByRole('alert').filter({ hasText: what }).filter({ hasText: text });
			await page.goto('/reference');
			await signIn(page, 'ada');

			const heal = await dropRequests(page, call);
			await page.goto(path);
			await expect(alert(/could not be/)).toBeVisible();
			if (empty) await expect(page.getByText(empty)).toHaveCount(0);

			heal();
			const held = await holdResponses(page, call);
			await page.reload();
			await until('it is requested', () => held.count > 0);
			if (empty) await expect(page.getByText(empty)).toHaveCount(0);

			held.release();
			await expect(page.locator('main [aria-busy="true"]')).toHaveCount(0);
			if (!isPolled) return;

			const healAgain = await dropRequests(page, call);
			await expect(alert(/may be out of date.*Last loaded at/s)).toBeVisible({ timeout: 30_000 });
			healAgain();
			await expect(alert(/./)).toHaveCount(0, { timeout: 30_000 });
		});
	}

	test('a page loads again after its user has signed in again', async ({ page, cluster }) => {
		await cluster.put('shop/a', '1');
		await page.goto('/settings');
		await signIn(page, 'ada');

		for (const [link, text] of [
			['Usage', '1 key, 7 B'],
			['Data', 'shop/'],
			['Access', 'No tokens yet']
		] as const) {
			await page.getByRole('link', { name: 'Settings' }).click();
			await cluster.json('PUT', '/v1/users/ada', { password: PASSWORD });
			await page.getByRole('link', { name: link }).dispatchEvent('click');
			await expect(signInPage(page)).toBeVisible();

			await signIn(page, 'ada');
			await expect(page.getByRole('main')).toContainText(text);
			await expect(page.getByRole('main').getByRole('alert')).toHaveCount(0);
		}
	});

	test('a tab follows the permissions of its user, and the name of the cluster', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectStatus(403, /./);
		await addUser(cluster, 'grace', 'read');
		await page.goto('/data');
		await signIn(page, 'grace');
		const sidebar = page.getByRole('complementary');

		await cluster.json('PATCH', '/v1/settings', { name: 'renamed' });
		await expect(sidebar).toContainText('renamed');
		await grant(cluster, 'grace', 'read', 'monitor');
		await expect(sidebar).toContainText('No redundancy');
		await grant(cluster, 'grace', 'read');
		await expect(sidebar).not.toContainText('No redundancy');
	});

	test('what a user may not see is not said to be absent', async ({ page, cluster }) => {
		await cluster.json('PUT', '/v1/quotas?prefix=shop/', { keys_max: 10 });
		await addUser(cluster, 'grace', 'read shop/cfg/');
		await page.goto('/usage');
		await signIn(page, 'grace');
		await expect(page.getByRole('region', { name: 'Quotas' })).toContainText('not visible to you');

		await grant(cluster, 'grace', 'monitor');
		await page.reload();
		await expect(page.getByRole('region', { name: 'Load by prefix' })).toContainText(
			'visible to you'
		);
	});
});

test.describe('on a cluster of one node', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('all locks and leases can be reached, whatever their names', async ({ page, cluster }) => {
		const lease = () => cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
		await Promise.all(Array.from({ length: 300 }, lease));
		const lock = (n: number) => cluster.json('POST', `/v1/locks/job${n}`, { ttl: 600 });
		await Promise.all(Array.from({ length: 110 }, (_, n) => lock(n)));

		// A path cannot name this lock, but etcd's API can.
		const { address } = await cluster.node('node1');
		const body = JSON.stringify({
			name: btoa('.'),
			lease: BigInt(`0x${(await lease()).id}`).toString()
		});
		expect((await fetch(`http://${address}/v3/lock/lock`, { method: 'POST', body })).status).toBe(
			200
		);

		await page.goto('/leases');
		const locks = page.getByRole('region', { name: 'Locks and elections' }).first();
		await expect(locks).toContainText('1–100 of 111');
		await expect(locks.getByRole('rowheader').first()).toHaveText('.');
		await button(page, 'Next locks').click();
		await expect(locks.getByRole('rowheader')).toHaveCount(11);

		for (const shown of ['201–400', '401–411']) {
			await button(page, 'Next leases').click();
			await expect(page.getByText(`${shown} of 411`)).toBeVisible();
		}
	});

	test('changes that are too large to list are not taken for none', async ({ page, cluster }) => {
		test.slow();
		await putMany(cluster, 'large/', 46, 'x'.repeat(1_500_000));
		const revision = await revisionOf(cluster);
		await cluster.json('DELETE', '/v1/kv?prefix=large/');

		await page.goto(`/data?prefix=large/&at=${revision}`);
		await button(page, 'Changes since then').click();
		await expect(page.getByRole('dialog')).toContainText('Some changes are not listed', {
			timeout: 60_000
		});
		await button(page, 'Undo…').click();
		await expect(page.getByRole('dialog').last()).toContainText('46 keys would be skipped', {
			timeout: 60_000
		});
	});

	test('the storage follows its quota', async ({ page, cluster }) => {
		await cluster.json('PUT', '/v1/quotas?prefix=shop/', { keys_max: 10 });
		await putMany(cluster, 'shop/', 8);
		await page.goto('/usage');
		const storage = page.getByRole('region', { name: 'Storage' });
		await expect(storage).toContainText('8 keys');

		await putMany(cluster, 'shop/', 10);
		await expect(page.getByRole('region', { name: 'Quotas' })).toContainText('10 of 10 keys');
		await expect(storage).toContainText('10 keys');
	});

	test('the data pages name a compacted revision', async ({ page, cluster, checks }) => {
		checks.expectStatus(410, /./);
		await cluster.put('a', '1');
		const revision = await revisionOf(cluster);
		for (const value of ['2', '3']) await cluster.put('a', value);
		await cluster.json('PATCH', '/v1/settings', { history_age_seconds: 0 });
		await until(
			'it is compacted',
			async () => (await cluster.send('GET', `/v1/kv/a?revision=${revision}`)).status === 410
		);
		const compacted = page.getByRole('alert').filter({ hasText: 'the revision was compacted' });

		await page.goto(`/data?key=a&at=${revision}`);
		await expect(compacted).toHaveCount(2);
		await expect(page.getByText(/No keys|No rows|did not exist|Local reads/)).toHaveCount(0);
		await button(page, 'Changes since then').click();
		await expect(page.getByRole('dialog').getByRole('alert')).toContainText('compacted');

		await page.goto('/data?key=a&view=history');
		await expect(detail(page)).toContainText('Older versions have been compacted');
		await chooseFromKeyMenu(page, /^Undo changes/);
		await button(page, 'Preview').click();
		await expect(compacted).toBeVisible();

		await page.goto(`/data/watch?from=${revision}`);
		await expect(compacted).toBeVisible();
	});

	test('an export that is cut off says so in words', async ({ page, cluster }) => {
		await cluster.put('a', '1');
		await page.goto('/data');
		await expect(row(page, 'a')).toBeVisible();
		await chooseFromKeyMenu(page, /^Export/);

		// Playwright can only fail a request as a whole.
		await page.evaluate(() => {
			const broken = new ReadableStream({
				pull: (body) => body.error(new TypeError('network error'))
			});
			const whole = window.fetch;
			const isExport = (init?: RequestInit) => new Headers(init?.headers).has('accept');
			window.fetch = async (url, init) =>
				isExport(init) ? new Response(broken) : whole(url, init);
		});
		await button(page, 'Export').click();
		await expect(page.getByRole('alert')).toContainText('The connection was lost');
	});
});

test('the palette opens the result of what was typed last', async ({ page, cluster }) => {
	for (const key of ['shop/cfg/a.json', 'shop/coffee']) await cluster.put(key, '1');
	await page.goto('/settings');
	await expect(page.getByLabel('Name')).toBeVisible();
	await page.keyboard.press('ControlOrMeta+k');
	await page.getByRole('combobox').fill('shop/c');
	await expect(page.getByRole('option')).toHaveCount(2);

	await page.keyboard.type('offee');
	await page.keyboard.press('Enter');
	await expect(page).toHaveURL(/key=shop%2Fcoffee/);
});

test('a deleted key leaves the results of a search', async ({ page, cluster }) => {
	for (const key of ['found/needle-1', 'found/needle-2']) await cluster.put(key, '1');
	await page.goto('/data?prefix=found/&find=needle&key=found/needle-1');
	await expect(page.getByTestId('found')).toContainText('2 matches');
	await button(page, 'Delete').click();
	await button(page, 'Delete key').click();
	await expect(page.getByTestId('found')).toContainText('1 match in');
});

test.describe('on a cluster that may break', () => {
	test.use({ clusterOptions: { own: true } });

	test('a watch misses nothing if it breaks before the first change', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectDown();
		await page.goto('/data/watch?prefix=early/');
		await expect(page.getByTestId('feed-state')).toHaveText('Live');
		await cluster.act(await cluster.leader(), 'restart');
		for (let n = 0; n < 20; n += 1) await cluster.put(`early/${n}`, '1');
		await expect(page.getByTestId('rows')).toHaveText('20 rows');
	});

	test('paused charts hide no outage, and no page takes it for an empty store', async ({
		page,
		cluster
	}) => {
		test.slow();
		await cluster.put('a', '1');
		await page.goto('/metrics');
		await button(page, 'Pause').click();
		await page.getByRole('link', { name: /^Overview/ }).click();
		for (const name of ['node2', 'node3']) await cluster.act(name, 'stop');
		await expect(page.getByTestId('health')).toContainText(/quorum/i);

		for (const path of ['/data?key=a', '/data?find=a', '/data/watch', '/leases', '/access']) {
			await page.goto(path);
			const notice = page.getByRole('main').getByText(/could not be|Reconnecting/);
			await expect(notice.first()).toBeVisible({ timeout: 20_000 });
			await expect(
				page.getByText(/^(No (keys|key contains|leases|users)|Key not found)/)
			).toHaveCount(0);
		}
	});
});

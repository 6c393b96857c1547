// Live updates, and what the page shows without them.

import type { Page } from '@playwright/test';
import { tcpProxy } from './tcp-proxy';
import { expect, test, until } from './fixtures';
import { prefetched } from './prefetch';
import { useToken } from './sign-in';

/** A node's row in a table of nodes. */
function row(page: Page, name: string) {
	const link = page.getByRole('link', { name, exact: true });
	return page.getByRole('table').getByRole('row').filter({ has: link });
}

const health = (page: Page) => page.getByTestId('health');

/** The connection state, which is at different places on phones and desktops. */
const connection = (page: Page) =>
	page
		.getByText(/^Connection:/)
		.locator('..')
		.filter({ visible: true });
const LIVE = 'Connection: Live';

const newKey = (page: Page) => page.getByRole('dialog', { name: 'New key' });

/** Opens the dialog for a new key, and types one. */
async function typeKey(page: Page, key: string, value: string): Promise<void> {
	await page.getByRole('button', { name: 'New key' }).first().click();
	await newKey(page).getByLabel('Key', { exact: true }).fill(key);
	await newKey(page).locator('.cm-content').fill(value);
}

test('the Overview shows what the API says @smoke', async ({ page, cluster }) => {
	await page.goto('/');
	await expect(page.getByRole('heading', { level: 1, name: 'Overview' })).toBeVisible();
	await expect(health(page)).toContainText('Healthy');
	await expect(connection(page)).toHaveText(LIVE);
	const leader = await cluster.leader();
	for (const { id } of await cluster.nodes()) {
		await expect(row(page, id)).toContainText(id === leader ? 'Leader' : 'Follower');
		await expect(row(page, id)).toContainText('Online');
	}
	await expect(page.getByRole('table').getByText('Leader', { exact: true })).toHaveCount(1);
});

test('a broken stream resumes where it was', async ({ page, cluster, checks }) => {
	checks.expectDown();
	const proxy = await tcpProxy(cluster.port);
	try {
		await page.goto(proxy.url);
		await expect(connection(page)).toHaveText(LIVE);
		await prefetched(page);
		const again = page.waitForResponse(/\/api\/v1\/stream$/);
		proxy.breakAll();
		await expect(connection(page)).toContainText(/Reconnecting \(\d+\)/);
		const next = await cluster.follower();
		await cluster.act(next, 'transfer');
		proxy.heal();
		expect(await (await again).request().headerValue('last-event-id')).toMatch(/^\d+-\d+$/);
		await expect(connection(page)).toHaveText(LIVE);
		await expect(row(page, next)).toContainText('Leader');
	} finally {
		await proxy.end();
	}
});

test('eight tabs share one stream, and a ninth page still loads', async ({ context, cluster }) => {
	let streams = 0;
	context.on('request', (request) => {
		if (new URL(request.url()).pathname === '/api/v1/stream') streams += 1;
	});
	const tabs: Page[] = [];
	for (let tab = 0; tab < 8; tab++) {
		const page = await context.newPage();
		await page.goto('/');
		await expect(connection(page)).toHaveText(LIVE);
		tabs.push(page);
	}
	const ninth = await context.newPage();
	await ninth.goto('/data');
	await expect(ninth.getByRole('heading', { level: 1, name: 'Data' })).toBeVisible();
	for (const page of [...tabs, ninth]) await expect(connection(page)).toHaveText(LIVE);
	expect(streams).toBe(1);

	// When the reading tab is closed, another one takes over.
	const [first, ...rest] = tabs;
	await first?.close();
	const next = await cluster.follower();
	await cluster.act(next, 'transfer');
	for (const page of rest) {
		await expect(row(page, next)).toContainText('Leader');
		await expect(connection(page)).toHaveText(LIVE);
	}
	expect(streams).toBe(2);
});

test('a page of another site cannot control a node @smoke', async ({ cluster }) => {
	const stop = '/api/v1/nodes/node1/actions/stop';
	for (const headers of [
		{ origin: 'http://another.example' },
		{ origin: 'null' },
		{ 'sec-fetch-site': 'cross-site' }
	]) {
		const response = await cluster.send('POST', stop, undefined, headers);
		const { code } = (await response.json()) as { code: string };
		expect([response.status, code]).toEqual([403, 'forbidden']);
	}
	expect((await cluster.node('node1')).desired_running).toBe(true);
});

test.describe('failures', () => {
	test.use({ clusterOptions: { own: true } });

	test('a dead or stalled follower is shown immediately', async ({ page, cluster }) => {
		const follower = await cluster.follower();
		await page.goto('/');
		await expect(health(page)).toContainText('Healthy');

		// The launcher restarts it after half a second: that is an event, but no incident.
		await cluster.kill(follower);
		await expect(
			page
				.getByRole('main')
				.getByText(/signal 9/)
				.first()
		).toBeVisible({ timeout: 5_000 });
		await expect(row(page, follower)).toContainText('Online');
		await expect(health(page)).toContainText('Healthy');
		expect(await cluster.json('GET', '/api/v1/incidents')).toEqual([]);
		await page.getByRole('link', { name: 'All events' }).click();
		const ended = page.getByRole('main').getByText(/signal 9/);
		await expect(ended.first()).toBeVisible();

		await page.goto('/');
		await cluster.freeze(follower);
		await expect(row(page, follower)).toContainText('Unreachable');
		await expect(health(page)).toContainText('Degraded');
		await expect(health(page)).toContainText('2 of 3 voters online');
		await cluster.thaw(follower);
		await expect(row(page, follower)).toContainText('Online');
		await expect(health(page)).toContainText('Healthy');
	});

	test('after a leader dies another is elected, and typed text can be saved', async ({
		page,
		cluster,
		openContext
	}) => {
		const before = await cluster.shape();
		const watching = await (await openContext()).newPage();
		await watching.goto('/');
		await expect(health(watching)).toContainText('Healthy');
		await page.goto('/data');
		await typeKey(page, 'typed/before', 'the value');

		await cluster.kill(before.leader ?? '');
		const next = await until('a later term has a leader', async () => {
			const { term, leader } = await cluster.shape();
			return (term ?? 0) > (before.term ?? 0) && leader;
		});
		await expect(row(watching, next)).toContainText('Leader');
		const term = String((await cluster.shape()).term);
		const period = watching.locator(`[data-node="${next}"] [data-term="${term}"]`);
		await expect(period).toBeVisible();
		// The election may be over before a page can show it live.
		await expect(watching.getByTestId('leadership-sum')).toContainText(/ without a leader/);

		await newKey(page).getByRole('button', { name: 'Create key' }).click();
		await expect(newKey(page)).toBeHidden();
		expect(await cluster.get('typed/before')).toBe('the value');
	});

	test('without a quorum no typed text is lost, and local reads work', async ({
		page,
		cluster,
		checks
	}) => {
		// Requests that need a quorum are rejected or time out.
		checks.expectStatus(503, /^\/v1\/(kv|history)/);
		checks.expectStatus(504, /^\/v1\/(kv|history)/);
		await cluster.put('kept', 'from before');
		const [first, second] = (await cluster.shape()).voters as [string, string];
		await page.goto('/data');
		await typeKey(page, 'typed/without', 'a value');
		await cluster.act(first, 'stop');
		await cluster.act(second, 'stop');

		const banner = page.getByRole('alert').filter({ hasText: 'Quorum lost' });
		const create = newKey(page).getByRole('button', { name: 'Create key' });
		await expect(create).toHaveAttribute('aria-disabled', 'true');
		await create.hover();
		await expect(page.getByRole('tooltip')).toContainText(/quorum/i);
		await expect(newKey(page).getByLabel('Key', { exact: true })).toHaveValue('typed/without');
		await expect(newKey(page).locator('.cm-content')).toHaveText('a value');
		await newKey(page).getByRole('button', { name: 'Cancel' }).click();

		await page.getByRole('radio', { name: 'Local' }).check();
		await expect(page.getByText('from before')).toBeVisible();
		await expect(page.getByRole('main')).toContainText(/Local read from node\d/);

		for (const path of ['/', '/nodes/node1', '/events', '/metrics']) {
			await page.goto(path);
			await expect(banner).toContainText('1 of 3 voters online, 2 needed');
		}
		await banner.getByRole('button', { name: /^Start node/ }).click();
		await expect(banner).toBeHidden();
		await page.goto('/data');
		await typeKey(page, 'typed/after', 'a value');
		await create.click();
		await expect(newKey(page)).toBeHidden();
		expect(await cluster.get('typed/after')).toBe('a value');
		expect(await cluster.get('kept')).toBe('from before');
	});

	test('the page reconnects to a restarted launcher', async ({ page, cluster, checks }) => {
		checks.expectDown();
		await page.goto('/');
		await expect(connection(page)).toHaveText(LIVE);
		await prefetched(page);
		// The nodes keep running while the launcher is down.
		await cluster.stopLauncher('SIGKILL');
		await expect(connection(page)).toHaveText(/Reconnecting \(\d+\)/);
		await expect(page.getByText(/^Launcher not responding since \d/)).toBeVisible();
		await expect(row(page, 'node1')).toBeVisible();
		// Every page can still be opened.
		for (const name of ['Metrics', 'Events', 'Data', 'Overview']) {
			const link = page.getByRole('link', { name: new RegExp(`^${name}`) });
			await link.filter({ visible: true }).first().click();
			await expect(page.getByRole('heading', { level: 1, name })).toBeVisible();
			await expect(page.getByText(/^Launcher not responding since \d/)).toBeVisible();
		}
		await page.keyboard.press('ControlOrMeta+k');
		await page.getByRole('option', { name: 'Add node' }).click();
		await expect(page.getByRole('dialog', { name: 'Add node' })).toBeVisible();
		await page.keyboard.press('Escape');
		await expect(row(page, 'node1')).toBeVisible();
		await cluster.startLauncher();
		await expect(connection(page)).toHaveText(LIVE);
		await expect(page.getByText(/^Launcher not responding/)).toBeHidden();
		const follower = await cluster.follower();
		await cluster.act(follower, 'stop');
		await expect(row(page, follower)).toContainText('Stopped');
		await expect(row(page, await cluster.leader())).toContainText('Leader');

		// A clean shutdown closes the stream and stops the nodes.
		await cluster.stopLauncher();
		await expect(connection(page)).toHaveText(/Reconnecting/);
		await cluster.startLauncher();
		await expect(connection(page)).toHaveText(LIVE);
		await expect(health(page)).toContainText('2 of 3 voters online');
		await cluster.act(follower, 'start');
		await expect(health(page)).toContainText('Healthy');
	});

	test('a node added in one browser appears in another within a second', async ({
		page,
		cluster,
		openContext
	}) => {
		const other = await (await openContext()).newPage();
		for (const each of [page, other]) {
			await each.goto('/');
			await expect(row(each, 'node3')).toBeVisible();
		}
		await page.getByRole('button', { name: 'Add node' }).first().click();
		const dialog = page.getByRole('dialog', { name: 'Add node' });
		await dialog.getByLabel('Name').fill('node4');
		await dialog.getByRole('button', { name: 'Add node' }).click();
		await expect(row(page, 'node4')).toBeVisible();
		await expect(row(other, 'node4')).toBeVisible({ timeout: 1_000 });
		await cluster.ready(4);
		await expect(row(other, 'node4')).toContainText('Follower');
	});
});

test.describe('behind a token', () => {
	const token = 'a-token-of-enough-letters';
	test.use({ clusterOptions: { token } });

	test('a browser signs in, and again when its session has expired @smoke', async ({
		page,
		checks
	}) => {
		checks.expectStatus(401, /./);
		await page.goto('/');
		await useToken(page, token);
		await expect(connection(page)).toHaveText(LIVE);

		// The token is gone, and the next request fails. What was typed stays.
		await page.getByRole('button', { name: 'Add node' }).first().click();
		const dialog = page.getByRole('dialog', { name: 'Add node' });
		await dialog.getByLabel('Name').fill('typed');
		await page.evaluate(() => sessionStorage.clear());
		await dialog.getByRole('button', { name: 'Add node' }).click();
		await expect(page.getByText('Your session has expired')).toBeVisible();
		await useToken(page, token);
		await expect(dialog.getByLabel('Name')).toHaveValue('typed');
	});
});

// Everything that the dashboard has can be found, opened and used.

import type { Page } from '@playwright/test';
import type { Token } from '../../src/lib/api/access';
import { row } from './editor';
import { expect, test, until } from './fixtures';
import { holdResponses, loseResponses } from './network';
import {
	addAdministrator,
	addUser,
	button,
	chooseFromKeyMenu,
	grant,
	putMany,
	SECURED
} from './setup';
import { signIn } from './sign-in';

const PAGES = [
	...[
		'/',
		'/data?key=reached',
		'/data/watch',
		'/leases',
		'/events',
		'/metrics',
		'/usage',
		'/access'
	],
	...['/settings', '/operations', '/nodes/node1', '/nodes/node1/logs']
];

const scrollsSideways = (page: Page) =>
	page.evaluate(() => document.documentElement.scrollWidth > document.documentElement.clientWidth);

for (const path of PAGES) {
	test(`Tab reaches every control of ${path}`, async ({ page, cluster }) => {
		await cluster.put('reached', '1');
		await page.goto(path);
		await expect(page.getByRole('heading', { level: 1 })).toBeVisible();
		await expect(page.locator('main [aria-busy="true"]')).toHaveCount(0);
		await page.waitForTimeout(1_000);

		// The arrow keys move within a list or a group, so one stop in it is enough.
		const unreached = await page.evaluateHandle(() => {
			const controls = 'a[href], button, input, select, textarea, summary, [role="treeitem"]';
			const groups = '[role="radiogroup"], [role="tree"], [role="list"]';
			const unitOf = (element: Element) => element.closest(groups) ?? element;
			const shown = [...document.querySelectorAll(controls)].filter((one) => one.checkVisibility());
			const units = new Set(shown.map(unitOf));
			addEventListener('focusin', ({ target }) => units.delete(unitOf(target as Element)));
			return units;
		});

		const left = () =>
			unreached.evaluate((units) =>
				[...units].filter((one) => one.isConnected).map((one) => one.outerHTML)
			);
		for (let presses = 0; presses < 200 && (await left()).length > 0; presses += 1) {
			await page.keyboard.press('Tab');
		}
		expect(await left()).toEqual([]);
	});
}

test('every route of the API reference opens with the keyboard', async ({ page }) => {
	await page.goto('/reference');
	const heads = page.locator('summary.endpoint-head');
	await expect(heads.first()).toBeVisible();
	await page.locator('rapi-doc').getByRole('textbox').focus();

	const reached = new Set<string>();
	const count = await heads.count();
	for (let presses = 0; presses < 2 * count && reached.size < count; presses += 1) {
		await page.keyboard.press('Tab');
		for (const text of await heads.and(page.locator(':focus')).allInnerTexts()) reached.add(text);
	}
	expect(reached.size).toBe(count);

	await page.keyboard.press('Enter');
	await expect(heads.last()).toHaveAttribute('aria-expanded', 'true');
});

test('the palette finds every page', async ({ page }) => {
	await page.goto('/settings');
	await expect(page.getByRole('navigation', { name: 'Main' }).first()).toContainText('Operations');
	for (const name of ['Operations', 'Watch', 'API reference']) {
		await page.keyboard.press('ControlOrMeta+k');
		await page.getByRole('combobox').fill(name);
		await page.keyboard.press('Enter');
		await expect(page.getByRole('heading', { level: 1 })).toHaveText(name);
	}
});

test('searches find text as it is shown', async ({ page, cluster, checks }) => {
	checks.expectStatus(400, /watch/);
	await cluster.send('PUT', '/v1/kv/bin%2F%FF%00k', Uint8Array.of(1));
	for (const query of ['', '?find=x']) {
		await page.goto(`/data${query}`);
		await page.getByRole('searchbox').fill('bin/\\xff\\x00k');
		await expect(page.locator('[data-key]')).toHaveCount(1);
		await expect(row(page, 'bin/\\\\xff\\\\x00k')).toBeVisible();
	}

	await page.goto('/nodes/node1/logs?q=event%3Dleader_elected');
	await expect(page.locator('mark').first()).toHaveText('event=leader_elected');

	await page.goto('/events');
	await page.getByLabel('Search events').fill('Leader elected');
	await expect(page).toHaveURL(/q=/);
	await expect(page.getByRole('list', { name: 'Events' })).toContainText('became leader');

	await page.goto('/data/watch');
	await page.getByLabel('From revision').fill('1,000x');
	await expect(page.getByRole('alert')).toContainText('Enter a revision');
	await page.getByLabel('From revision').fill('1,000');
	await page.keyboard.press('Enter');
	await expect(page).toHaveURL(/from=1000/);
});

test('the launcher has no page for a route of the nodes', async ({ cluster }) => {
	for (const path of ['/kv/a', '/readyz', '/metrics']) {
		expect((await cluster.send('GET', path)).status, path).toBe(404);
	}
});

test.describe('on a cluster of one node', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('every example of the API reference is accepted as it is shown', async ({
		page,
		cluster
	}) => {
		test.slow();
		await page.goto('/reference');
		const heads = page.locator('summary.endpoint-head:is(.post, .put, .patch)');
		await expect(heads.first()).toBeVisible();

		const examples = [];
		for (const head of await heads.all()) {
			await head.click();
			const request = head.locator('..').locator('api-request');
			await expect(request).toBeAttached();
			const tab = request
				.locator('.request-body-container')
				.getByRole('button', { name: 'Example' });
			if ((await tab.count()) > 0) {
				await tab.click();
				const [method = '', path = ''] = (await head.innerText()).split(/\s+/);
				examples.push({
					method: method.toUpperCase(),
					path,
					body: await request.locator('.request-body-param-user-input').inputValue()
				});
			}
			await head.click();
		}
		expect(examples.length).toBeGreaterThan(20);

		// A role comes before its user, and a migration needs an empty store.
		const rank = ({ path }: { path: string }) =>
			[
				/migration\/(?!finish)/,
				/migration/,
				/^(?!.*(roles|users|login|auth|tokens|password))/,
				/roles/,
				/users/,
				/login/,
				/./
			].findIndex((kind) => kind.test(path));
		const queries: Record<string, string> = {
			'PUT /v1/quotas': '?prefix=shop/',
			'PUT /v1/elections/{name}': '?token=1'
		};
		const { address } = await cluster.node('node1');
		const headers: Record<string, string> = {};
		for (const { method, path, body } of examples.sort((a, b) => rank(a) - rank(b))) {
			const target = path.replace('roles/{name}', 'roles/admin').replace(/\{\w+\}/, 'ada');
			const query = queries[`${method} ${path}`] ?? '';
			headers['content-type'] = /import|batch/.test(path)
				? 'application/x-ndjson'
				: 'application/json';
			const response = await fetch(`http://${address}${target}${query}`, {
				method,
				headers,
				body
			});
			const text = await response.text();

			// No example can have a real invitation or certificate. One node cannot transfer its leadership.
			if (/(join|renew)$/.test(path)) expect(text).toMatch(/(invitation|certificate) is malformed/);
			else expect([200, 201, 409], `${method} ${path}: ${text}`).toContain(response.status);

			if (/(login|password)$/.test(path)) {
				headers['authorization'] = `Bearer ${JSON.parse(text).token}`;
			}
		}
	});

	for (const [count, tag] of [
		[3_000, ''],
		[50_000, ' @deep']
	] as const) {
		test(`a delete of ${count} keys offers its undo, which shows its progress${tag}`, async ({
			page,
			cluster,
			checks
		}) => {
			test.slow();
			checks.expectDown();
			await putMany(cluster, 'many/', count);
			await page.goto('/data?prefix=many/');
			await chooseFromKeyMenu(page, /^Delete all/);
			await page.getByLabel(/to confirm$/).fill('many/');
			await button(page, 'Delete keys').click();
			await button(page, 'Undo…').click({ timeout: 60_000 });

			const total = count.toLocaleString('en');
			const held = await holdResponses(page, 'POST /v1/undo');
			const heal = await loseResponses(page, 'POST /v1/undo');
			await button(page, `Restore ${total} keys`).click({ timeout: 60_000 });
			await expect(button(page, 'Retry')).toBeVisible({ timeout: 60_000 });
			heal();
			await button(page, 'Retry').click();
			await expect(page.getByRole('dialog')).toContainText(`of ${total}`);

			held.release();
			await expect(page.getByText(`Undid changes to ${total} keys`)).toBeVisible({
				timeout: 150_000
			});
			expect(await cluster.json('GET', '/v1/kv?prefix=many/&count_only=true')).toMatchObject({
				count
			});
		});
	}
});

test.describe('with users', () => {
	test.use({ clusterOptions: SECURED });

	test.beforeEach(async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		await addAdministrator(cluster);
		await addUser(cluster, 'shop', 'read shop/');
		await page.goto('/access');
		await signIn(page, 'ada');
	});

	test('an administrator creates a token for another user', async ({ page, cluster }) => {
		await page.getByLabel('For the user').selectOption('shop');
		await page.getByLabel('Name of the new token').fill('production');
		await page.getByLabel('Valid for days').fill('365');
		await page.keyboard.press('Enter');
		await expect(page.getByText('Copy the token shop/production now')).toBeVisible();

		const { tokens } = await cluster.json<{ tokens: Token[] }>('GET', '/v1/tokens?user=shop');
		expect(tokens.map(({ created, expires }) => ((expires ?? 0) - created) / 86_400_000)).toEqual([
			365
		]);
	});

	test('a long name of a role stays on the screen @phone', async ({ page, cluster }) => {
		const role = 'r'.repeat(64);
		await grant(cluster, role, 'read');
		await cluster.json('PUT', '/v1/users/shop', { roles: [role] });
		await page.reload();
		await page.getByRole('button', { name: 'shop', exact: true }).first().click();
		await expect(button(page, 'Save')).toBeInViewport({ ratio: 1 });
		expect(await scrollsSideways(page)).toBe(false);
		expect(await page.evaluate(() => innerWidth)).toBe(page.viewportSize()?.width);
	});
});

test.describe('on a cluster that may break', () => {
	test.use({ clusterOptions: { own: true } });

	test('the Overview shows a node while two members have its name', async ({ page, cluster }) => {
		await putMany(cluster, 'ballast/', 40, 'x'.repeat(500_000));
		await cluster.json('POST', '/api/v1/nodes/node3/actions/replace');
		await until('it has joined again', async () =>
			(await cluster.shape()).learners.includes('node3')
		);
		await cluster.freeze('node3');

		await page.goto('/');
		await expect(page.locator('svg [data-node="node3"]')).toHaveCount(2);
		await expect(page.locator('tbody[data-node="node3"]')).toContainText('Replace node3');
	});

	test('the menus of the nodes are in view at 1280 px', async ({ page, cluster }) => {
		await page.setViewportSize({ width: 1280, height: 1600 });
		await cluster.addNode('a-node-with-the-longest-name-yet', 'learner');
		for (const name of ['node2', 'node3']) await cluster.freeze(name);
		await page.goto('/');
		await expect(page.getByText('Quorum lost:')).toBeVisible();
		await expect(button(page, 'Actions on node1')).toBeInViewport({ ratio: 1 });
	});
});

// The dashboard below the paths of a reverse proxy that strips them.

import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { promisify } from 'node:util';
import { detail, editor, enterValue } from './editor';
import { Cluster, expect, test as base } from './fixtures';
import { signInPage, useToken } from './sign-in';
import { button } from './setup';

const TOKEN = 'a-token-of-enough-letters';
const OPTIONS = { nodes: 1, token: TOKEN };

interface Proxy {
	origin: string;
	/** The port to forward to, by path. Any other path is a 404, which fails the test. */
	routes: Map<string, number>;
}

const test = base.extend<{ reverseProxy: Proxy }>({
	reverseProxy: async ({ checks }, use) => {
		checks.expectStatus(401, /\/v1\/me$/);
		const routes = new Map<string, number>();

		const server = createServer((incoming, response) => {
			const { url = '', method, headers } = incoming;
			const route = [...routes].find(([prefix]) => url.startsWith(`${prefix}/`));
			if (route === undefined) return void response.writeHead(404).end();

			const [prefix, port] = route;
			const path = url.slice(prefix.length);
			const forwarded = request({ host: '127.0.0.1', port, path, method, headers, agent: false });
			forwarded.on('response', (answer) => {
				response.writeHead(answer.statusCode ?? 502, answer.headers).flushHeaders();
				answer.pipe(response);
			});
			forwarded.on('error', () => response.destroy());
			response.on('close', () => forwarded.destroy());
			incoming.pipe(forwarded);
		});
		await once(server.listen(0, '127.0.0.1'), 'listening');

		await use({ origin: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, routes });
		checks.expectDown();
		server.close();
		server.closeAllConnections();
	}
});

test.use({ clusterOptions: OPTIONS });

for (const host of ['launcher', 'node']) {
	test(`a ${host} serves the dashboard below a path @smoke`, async ({
		page,
		cluster,
		reverseProxy
	}) => {
		const { address } = await cluster.node('node1');
		const port = host === 'node' ? Number(address.split(':').at(-1)) : cluster.port;
		// The pages of a node are at `/ui`, but a proxy's path may end with that as well.
		reverseProxy.routes.set('/tools/ui', port);
		const api = `${reverseProxy.origin}/tools/ui`;
		const pages = host === 'node' ? `${api}/ui` : api;

		await page.goto(`${api}/`);
		await expect(page).toHaveURL(`${pages}/`);
		await useToken(page, TOKEN);
		await expect(page.getByTestId('health')).toContainText('1 of 1');
		expect(await page.evaluate(() => document.fonts.load('1em "Geist Variable"'))).toHaveLength(1);

		const commands = (await page.getByTestId('snippet').innerText()).split('\n').slice(0, -1);
		const script = commands.join('\n').replace('=...', `=${TOKEN}`);
		expect(script).toContain(`${api}/v1/kv/greeting`);
		expect((await promisify(execFile)('sh', ['-ec', script])).stdout).toMatch(/hello$/);

		for (const link of await page.getByRole('complementary').getByRole('link').all()) {
			await link.click();
			await expect(page).toHaveURL(reverseProxy.origin + (await link.getAttribute('href')));
			await expect(page.locator('a[href^="/"]:not([href^="/tools/ui/"])')).toHaveCount(0);
		}
		await expect(page.getByText('/v1/txn', { exact: true })).toBeVisible();

		await page.goto(`${pages}/data/watch`);
		await expect(page.getByTestId('feed-state')).toHaveText('Live');
		await cluster.put('a//b', 'watched');
		await page.locator('a[href$="key=a%2F%2Fb"]').click();
		await expect(page).toHaveURL(/key=a%2F%2Fb/);
		await page.reload();
		await expect(detail(page)).toContainText('watched');

		// A path does not make it an embedded replica, which has no invitations.
		await page.goto(`${pages}/access`);
		await expect(button(page, 'Invite a node')).toBeVisible();

		await page.goto(`${pages}/usage`);
		const download = page.waitForEvent('download');
		await button(page, 'Download backup').click();
		expect(readFileSync(await (await download).path()).includes('watched')).toBe(true);
	});
}

test('two clusters below one origin share nothing', async ({
	page,
	context,
	cluster,
	reverseProxy
}) => {
	const staging = await Cluster.start(OPTIONS);
	try {
		for (const [name, one] of Object.entries({ production: cluster, staging })) {
			reverseProxy.routes.set(`/${name}`, one.port);
			await one.put('limit', `of ${name}`);
		}
		await page.goto(`${reverseProxy.origin}/production/data?key=limit`);
		await useToken(page, TOKEN);
		await button(page, 'Edit').click();
		await enterValue(page, 'a draft');

		// The same tab has neither the token nor the draft there.
		await page.goto(`${reverseProxy.origin}/staging/data?key=limit`);
		await useToken(page, TOKEN);
		await expect(detail(page)).toContainText('of staging');
		await expect(editor(page)).toHaveCount(0);

		// Each cluster has a tab that reads its stream.
		const other = await context.newPage();
		await other.goto(`${reverseProxy.origin}/production/`);
		await useToken(other, TOKEN);
		await expect(other.getByRole('main')).toContainText((await cluster.node('node1')).address);
		const { held = [] } = await other.evaluate(() => navigator.locks.query());
		expect(held).toHaveLength(2);

		await page.getByRole('button', { name: /^Sign out/ }).click();
		await expect(signInPage(page)).toBeVisible();
		await page.goto(`${reverseProxy.origin}/production/data?key=limit`);
		await expect(editor(page)).toHaveText('a draft');
	} finally {
		await context.close();
		await staging.end();
	}
});

// The dashboard without a launcher: on three servers with TLS and users, and embedded in a service. The stories
// on the servers continue each other.

import { execFile, spawn } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, test as base, type Page } from '@playwright/test';
import { Checks } from './checks';
import { freePorts, SERVER, until } from './cluster';
import { detail, enterValue, row } from './editor';
import { NAMES, Servers, TOKEN } from './servers';
import { button } from './setup';
import { enterPassword, PASSWORD, signIn, signInPage, useToken } from './sign-in';

const test = base.extend<{ checks: Checks }, { servers: Servers }>({
	servers: [
		// eslint-disable-next-line no-empty-pattern -- Playwright requires a destructured parameter
		async ({}, use) => {
			const servers = await Servers.start();
			await use(servers);
			await servers.end();
		},
		{ scope: 'worker', timeout: 120_000 }
	],
	checks: [
		async ({ context }, use) => {
			const checks = new Checks(() => false);
			checks.expectStatus(401, /\/v1\/me$/);
			checks.watch(context);
			await use(checks);
			expect(checks.found()).toEqual([]);
		},
		{ auto: true }
	]
});

test.use({ ignoreHTTPSErrors: true });

const pages = (page: Page) => page.getByRole('navigation', { name: 'Main' }).getByRole('link');
const open = (page: Page, name: string) => pages(page).filter({ hasText: name }).click();
const node = (page: Page, name: string) => page.locator(`tbody[data-node="${name}"]`);

async function act(page: Page, name: string, action: string): Promise<void> {
	await button(page, `Actions on ${name}`).click();
	await page.getByRole('menuitem', { name: action }).click();
}

test.describe('on three servers', () => {
	test.describe.configure({ mode: 'serial', timeout: 120_000 });

	const addUser = async (servers: Servers, name: string, permissions: object[]) => {
		await servers.json('n1', 'PUT', `/v1/roles/${name}`, { permissions });
		await servers.json('n1', 'PUT', `/v1/users/${name}`, { password: PASSWORD, roles: [name] });
	};

	test('a newcomer writes the first keys @smoke', async ({ page, servers }) => {
		await page.goto(servers.url('n2'));
		await useToken(page, TOKEN);
		await expect(page.getByTestId('health')).toContainText('3 of 3 voters online');
		const archive = page.getByRole('region', { name: 'Archive' });
		await expect(archive).toContainText(/Restorable .+ to .+ Last test restore .+ ago/, {
			timeout: 30_000
		});

		const commands = (await page.getByTestId('snippet').innerText()).split('\n').slice(0, -1);
		const script = commands.join('\n').replace('=...', `=${TOKEN}`);
		const ran = await promisify(execFile)('sh', ['-ec', script], { cwd: servers.directory });
		expect(ran.stdout).toMatch(/hello$/);

		await button(page, 'Add sample data').click();
		await expect(row(page, 'sample/users/1')).toBeVisible();
		await page.getByRole('searchbox').fill('checkout');
		await expect(page.getByTestId('found')).toHaveText('4 matches in 10 keys');
		await open(page, 'Usage');
		await expect(page.getByRole('row', { name: /^sample\/ .* 9 / })).toBeVisible();
		const [download] = await Promise.all([
			page.waitForEvent('download'),
			button(page, 'Download backup').click()
		]);
		expect(readFileSync(await download.path()).includes('hello')).toBe(true);
	});

	test('a developer has one prefix @smoke', async ({ page, servers, checks }) => {
		const prefix = 'sample/config/';
		await addUser(servers, 'root', [{ allow: 'admin' }]);
		await addUser(servers, 'dev', [
			{ allow: 'read', prefix },
			{ allow: 'write', prefix: `${prefix}staging/` }
		]);
		checks.expectStatus(401, /login$/);
		await page.goto(servers.url('n3'));
		await enterPassword(page, 'dev', 'a wrong password');
		await expect(signInPage(page)).toContainText('Invalid user name or password');
		await signIn(page, 'dev');
		await expect(page).toHaveURL(/\/ui\/data\?prefix=sample%2Fconfig%2F$/);
		await expect(pages(page)).toHaveText(['Data', 'Usage', 'Access', 'Settings']);

		await row(page, `${prefix}production/search/limits`).click();
		await expect(button(page, 'Edit')).toHaveAttribute('aria-disabled', 'true');
		await row(page, `${prefix}staging/checkout/limits`).click();
		await expect(detail(page)).toContainText('staging');
		await button(page, 'Edit').click();
		await enterValue(page, '{"max_items":6}');
		await button(page, 'Save').click();
		await expect(detail(page)).toContainText('Version 2');
		await page.getByRole('searchbox').fill('checkout');
		await expect(page.getByTestId('found')).toHaveText('3 matches in 4 keys');

		await page.goto(`${servers.url('n3')}/ui/nodes/n1`);
		await expect(page.getByRole('heading', { level: 1 })).toHaveText('No permission');
		await page.getByRole('button', { name: /^Sign out/ }).click();
		await expect(signInPage(page)).toBeVisible();
	});

	test('a monitor sees all health and changes nothing', async ({ page, servers }) => {
		await addUser(servers, 'watcher', [{ allow: 'monitor' }]);
		await page.goto(servers.url('n1'));
		await signIn(page, 'watcher');
		const health = ['Overview', 'Events', 'Metrics', 'Usage'];
		await expect(pages(page)).toContainText([...health, 'Access', 'Settings']);
		await expect(pages(page)).toHaveCount(health.length + 2);
		for (const name of health) {
			await open(page, name);
			await expect(page.getByRole('heading', { level: 1 })).toHaveText(name);
			await expect(page.getByRole('button', { name: /Add node|restart|backup/ })).toHaveCount(0);
		}
		await open(page, 'Overview');
		await expect(node(page, 'n2')).toBeVisible();
		await expect(button(page, 'Actions on n2')).toHaveCount(0);
	});

	test('an operator promotes, transfers to and removes a member', async ({ page, servers }) => {
		await addUser(
			servers,
			'ops',
			['operator', 'read', 'write'].map((allow) => ({ allow }))
		);
		await page.goto(servers.url('n1'));
		await signIn(page, 'ops');
		await button(page, 'Add node').click();
		await expect(page.getByRole('dialog')).toContainText(`--join ${servers.address('n1', 1)}`);
		await expect(page.getByRole('dialog')).toContainText('--token-file');
		await page.keyboard.press('Escape');
		servers.run('n4', ['--join', servers.address('n1', 1), '--learner']);
		await expect(node(page, 'n4')).toContainText(/Learner\s+Online/, { timeout: 30_000 });

		await act(page, 'n4', 'Promote to voter');
		await expect(page.getByRole('row', { name: 'Quorum 2 3' })).toBeVisible();
		await button(page, 'Promote n4').click();
		await expect(node(page, 'n4')).toContainText('Follower');
		await act(page, 'n4', 'Transfer leadership here');
		await button(page, 'Transfer leadership').click();
		await expect(node(page, 'n4')).toContainText('Leader');
		await act(page, 'n4', 'Decommission');
		await page.getByLabel('Type n4 to confirm').fill('n4');
		await button(page, 'Decommission n4').click();
		await expect(node(page, 'n4')).toBeHidden({ timeout: 30_000 });
		await servers.kill('n4');

		await node(page, 'n2').getByRole('link', { name: 'n2' }).click();
		await expect(page.getByRole('heading', { level: 1 })).toHaveText('n2');
		await expect(page.getByRole('link', { name: 'Logs' })).toHaveCount(0);
	});

	test('an operator loses the leader, then the quorum, and reads the incident', async ({
		page,
		browser,
		servers,
		checks
	}) => {
		const leader = (await servers.healthy('n1')).leader ?? '';
		const [here = '', other = ''] = NAMES.filter((name) => name !== leader);
		const etcdctl = (...args: string[]) =>
			promisify(execFile)('etcdctl', [
				...['--endpoints', servers.url(here), '--cacert', servers.file('ca.pem')],
				...['--user', `ops:${PASSWORD}`, ...args]
			]);
		// Through etcd's JSON gateway: `etcdctl` would sign in for each request.
		const login = { user: 'ops', password: PASSWORD };
		const { token } = await servers.json<{ token: string }>(here, 'POST', '/v1/login', login);
		const put = { key: btoa('etcd/traffic'), value: btoa('x') };
		const send = () => servers.json(here, 'POST', '/v3/kv/put', put, token).catch(() => null);
		const traffic = setInterval(send, 200);
		try {
			await page.goto(servers.url(here));
			await signIn(page, 'ops');
			await expect(page.locator('[data-line="writes"]')).toHaveText(/^[1-9]/);
			await open(page, 'Usage');
			await expect(page.getByRole('region', { name: 'Load by prefix' })).toContainText('etcd/');
			await expect(page.getByRole('region', { name: 'Load by user' })).toContainText('ops');
			await open(page, 'Overview');

			checks.expectStatus(503, /./);
			await servers.kill(leader);
			await expect(page.getByTestId('health')).toContainText(/Degraded.*2 of 3/, {
				timeout: 30_000
			});
			await expect(node(page, leader)).toContainText('Unreachable');
			await etcdctl('put', 'etcd/during', 'the incident');

			await servers.kill(other);
			const banner = page.getByRole('alert').filter({ hasText: 'Quorum lost: 1 of 3' });
			await banner.getByRole('button', { name: /^Start n/ }).click({ timeout: 30_000 });
			await expect(page.getByRole('dialog')).toContainText('axon-server run --name n');
			await page.keyboard.press('Escape');

			const colleague = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
			await colleague.goto(`${servers.url(here)}/ui/events`);
			await enterPassword(colleague, 'ops');
			await expect(signInPage(colleague)).toContainText('no quorum', { timeout: 30_000 });
			await colleague.getByLabel('Token').fill(TOKEN);
			await colleague.keyboard.press('Enter');
			await expect(colleague.getByRole('article').filter({ hasText: 'Outage' })).toContainText(
				'Start the voters'
			);
			await colleague.context().close();

			for (const name of [leader, other]) servers.run(name);
			await servers.healthy(here);
		} finally {
			clearInterval(traffic);
		}

		// A node that was down knows the incident as well.
		await expect
			.poll(() => servers.json(other, 'GET', '/api/v1/incidents').catch(() => []))
			.toContainEqual(expect.objectContaining({ outage: true, ended: expect.any(Number) }));
		await open(page, 'Events');
		const incident = page.getByRole('article').filter({ hasText: 'Outage' });
		await expect(incident).toContainText(/Resolved after .* at least \d+ requests? failed/);
		await expect(incident).not.toContainText('Start the voters');
		await incident.getByRole('button', { name: 'Changed keys' }).click();
		const changed = page.getByRole('list', { name: 'Changed keys' });
		await expect(changed).toContainText(/etcd\/during\s*Created .* by ops/);
		await page.keyboard.press('Escape');
		// Only a launcher has logs.
		await expect(incident.getByRole('link')).toHaveText(['Timeline', 'Charts']);

		await incident.getByRole('link', { name: 'Charts' }).click();
		const chart = page.getByRole('figure').first();
		await expect(chart).toContainText(/highest [1-9]/);
		const span = () => {
			const params = new URL(page.url()).searchParams;
			return Number(params.get('to')) - Number(params.get('from'));
		};
		const whole = span();
		const plot = chart.locator('.u-over');
		await plot.dragTo(plot, {
			sourcePosition: { x: 50, y: 50 },
			targetPosition: { x: 150, y: 50 },
			steps: 5
		});
		await expect.poll(span).toBeLessThan(whole / 2);
		await page.getByRole('button', { name: /\d to .*\d/ }).click();
		await page.getByLabel('Time zone').selectOption('utc');
		await page.getByLabel('From').fill('2026-01-02T03:00');
		await page.getByLabel('To', { exact: true }).fill('2026-01-02T04:00');
		await button(page, 'Show').click();
		await expect(page).toHaveURL(new RegExp(`from=${Date.UTC(2026, 0, 2, 3)}`));
	});

	test('a client certificate signs its user in', async ({ browser, servers, checks }) => {
		await addUser(servers, 'certified', [{ allow: 'read', prefix: 'certified/' }]);
		await servers.json('n1', 'PUT', '/v1/kv/certified/a', 1);
		const certificate = servers.clientCertificate('certified');
		await servers.kill('n3');
		servers.run('n3', ['--tls-client-ca', certificate.certPath]);
		await servers.healthy('n1');

		const origin = servers.url('n3');
		const context = await browser.newContext({ clientCertificates: [{ origin, ...certificate }] });
		checks.watch(context);
		const page = await context.newPage();
		await page.goto(origin);
		await expect(row(page, 'certified/a')).toBeVisible();
		await expect(page.getByRole('complementary')).toContainText('certified');
		await expect(signInPage(page)).toBeHidden();
		await expect(page.getByRole('button', { name: /^Sign out/ })).toHaveCount(0);
		await context.close();
	});
});

test('embedded in a service, the pages are below its path @smoke', async ({ page, checks }) => {
	const directory = mkdtempSync(join(tmpdir(), 'axon-e2e-'));
	const address = `127.0.0.1:${await freePorts(0)}`;
	const example = join(SERVER, '../examples/dashboard');
	const service = spawn(example, [join(directory, 'data'), address], {
		env: { AXON_TOKEN: TOKEN }
	});
	try {
		await until('the service responds', async () => (await fetch(`http://${address}`)).ok);
		const metrics = (headers = {}) => fetch(`http://${address}/axon/metrics`, { headers });
		expect((await metrics()).status).toBe(401);
		expect(await (await metrics({ authorization: `Bearer ${TOKEN}` })).text()).toContain('axon_');

		await page.goto(`http://${address}/axon`);
		await useToken(page, TOKEN);
		await expect(page.getByTestId('health')).toContainText('1 of 1');
		await expect(pages(page)).toHaveCount(8);
		for (const link of await pages(page).all()) {
			await link.click();
			await expect(link).toHaveAttribute('aria-current', 'page');
			await expect(page.locator('a[href^="/"]:not([href^="/axon/ui"])')).toHaveCount(0);
		}
		await page.goto(`http://${address}/axon/ui/data?key=site%2Fvisits`);
		await button(page, 'Edit').click();
		await enterValue(page, '41');
		await button(page, 'Save').click();
		await expect(detail(page)).toContainText('Version 2');
		expect(await (await fetch(`http://${address}`)).text()).toContain('visitor 42');

		// The open stream does not hold up the host's shutdown.
		checks.expectDown();
		service.kill('SIGINT');
		await until('the service ends', () => service.exitCode === 0);
	} finally {
		service.kill('SIGKILL');
		rmSync(directory, { recursive: true, force: true });
	}
});

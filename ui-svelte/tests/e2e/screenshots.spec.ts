// `make screenshots`: those of the documentation, and every page in both themes and four widths, to be looked
// at after a change. The latter are in `test-results/pages`.

import { statSync } from 'node:fs';
import { expect, test, until } from './fixtures';
import { Recording } from './recording';

test.use({ clusterOptions: { nodes: 5 } });

test('of the Overview under a light load @screenshots', async ({ cluster, openContext }) => {
	test.setTimeout(300_000);
	const load = ['user/', 'order/', 'session/'].map((prefix) =>
		cluster.load({ prefix, perSecond: 60 })
	);
	const written = (least: number) => () =>
		load.every(({ acknowledged }) => acknowledged.length >= least);
	// A change of leadership in the middle of the charts.
	await until('a while of load', written(1_200), 120_000);
	await cluster.act(await cluster.follower(), 'transfer');
	await until('another while of load', written(3_000), 120_000);
	for (const theme of ['light', 'dark'] as const) {
		const context = await openContext({ colorScheme: theme, reducedMotion: 'reduce' });
		const page = await context.newPage();
		await page.goto('/');
		await page.getByRole('radio', { name: '1m' }).check();
		await expect(page.getByTestId('health')).toContainText('Healthy');
		await expect(page.locator('canvas').first()).toBeVisible();
		await page.screenshot({ path: `../docs/dashboard-${theme}.png` });
	}
	await Promise.all(load.map((each) => each.stop()));
	expect(load.flatMap(({ failed }) => failed)).toEqual([0, 0, 0]);
});

test.describe('an animation', () => {
	test.use({ clusterOptions: { own: true } });

	const PATH = '../docs/failover.webp';
	const BYTES_MAX = 1_500_000;

	test('of a failover and a new node @screenshots', async ({ cluster, openContext }, info) => {
		test.setTimeout(300_000);
		const load = ['user/', 'order/', 'session/'].map((prefix) =>
			cluster.load({ prefix, perSecond: 60 })
		);
		const viewport = { width: 1280, height: 800 };
		const context = await openContext({ viewport, deviceScaleFactor: 1, reducedMotion: 'reduce' });
		const page = await context.newPage();
		await page.goto('/');
		await page.getByRole('radio', { name: '1m' }).check();
		// The charts are filled first.
		await page.waitForTimeout(60_000);

		const recording = new Recording(page, info.outputDir);
		const show = async (caption: string, seconds: number) => {
			await recording.caption(caption);
			await page.waitForTimeout(seconds * 1_000);
		};
		const killed = await cluster.leader();
		await show(`Three nodes under load. ${killed} is the leader.`, 4);

		await cluster.kill(killed);
		await show(`kill -9 ${killed}`, 2);
		const leader = await cluster.leader();
		expect(leader).not.toBe(killed);
		await show(`${leader} has taken over. The launcher restarts ${killed}.`, 5);

		await Promise.all([show('Adding node4', 3), cluster.addNode('node4')]);
		await show('node4 has caught up, and is a voter.', 5);
		await recording.save(PATH);

		await Promise.all(load.map((each) => each.stop()));
		for (const each of load) expect(await each.lost()).toEqual([]);
		expect(statSync(PATH).size).toBeLessThanOrEqual(BYTES_MAX);
	});
});

const PAGES = {
	overview: '/',
	node: '/nodes/node1',
	'node-logs': '/nodes/node1/logs',
	data: '/data?prefix=config%2F&key=config%2Fprod%2Flimits',
	history: '/data?prefix=config%2F&key=config%2Fprod%2Flimits&view=history',
	past: '/data?prefix=config%2F&at=2',
	search: '/data?find=prod',
	leases: '/leases',
	access: '/access',
	watch: '/data/watch?prefix=config%2F',
	metrics: '/metrics',
	events: '/events',
	usage: '/usage',
	settings: '/settings',
	operations: '/operations',
	operation: '/operations/1',
	reference: '/reference'
};

test.describe('of every page', () => {
	test.use({ clusterOptions: { own: true } });

	test('in both themes and four widths @screenshots', async ({ cluster, openContext }) => {
		test.setTimeout(600_000);
		for (const rate of [100, 200]) {
			await cluster.put('config/prod/limits', JSON.stringify({ rate, hosts: ['a', 'b'] }));
			await cluster.put('config/prod/greeting', 'Hello');
		}
		await cluster.json('POST', '/v1/locks/jobs%2Fnightly', { ttl: 900, wait: 0 });
		await cluster.json('PUT', '/v1/roles/reader', {
			permissions: [{ allow: 'read', prefix: 'config/' }]
		});
		const load = cluster.load({ prefix: 'user/', perSecond: 20 });
		const down = await cluster.follower();
		await cluster.act(down, 'stop');
		const incidents = () => cluster.json<unknown[]>('GET', '/api/v1/incidents');
		await until('there is an incident', async () => (await incidents()).length > 0);
		await cluster.act(down, 'start');
		await cluster.ready(3);
		await cluster.act(await cluster.follower(), 'transfer');
		for (const [width, height] of [
			[1920, 1080],
			[1440, 900],
			[1280, 720],
			[390, 844]
		] as const) {
			const viewport = { width, height };
			const context = await openContext({
				viewport,
				deviceScaleFactor: 1,
				reducedMotion: 'reduce'
			});
			const page = await context.newPage();
			for (const [name, path] of Object.entries(PAGES)) {
				await page.goto(path);
				await expect(page.getByRole('heading', { level: 1 })).toBeVisible();
				for (const colorScheme of ['light', 'dark'] as const) {
					await page.emulateMedia({ colorScheme });
					// Charts and lists are filled after the first paint, and drawn again in a new theme.
					await page.waitForTimeout(colorScheme === 'light' ? 600 : 150);
					const file = `test-results/pages/${name}-${width}-${colorScheme}.png`;
					await page.screenshot({ path: file, fullPage: width < 500 });
				}
			}
			await context.close();
		}
		await load.stop();
	});
});

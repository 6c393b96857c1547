// What has happened is shown as it happened, whatever happens later.

import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { Event, Incident } from '../../src/lib/api/types';
import { expect, test, until, type Cluster } from './fixtures';
import { button } from './setup';

test.use({ clusterOptions: { own: true } });

const incidentsOf = (cluster: Cluster) => cluster.json<Incident[]>('GET', '/api/v1/incidents');

async function kindsOf(cluster: Cluster, kinds: string): Promise<string[]> {
	const { events } = await cluster.json<{ events: Event[] }>('GET', `/api/v1/events?kind=${kinds}`);
	return events.sort((a, b) => a.t - b.t).map(({ kind }) => kind);
}

test('a node that starts again moves the end of no incident', async ({ page, cluster }) => {
	test.slow();
	const hasOngoing = async (kind: string) =>
		(await incidentsOf(cluster)).some((one) => one.kind === kind && one.ended === null);
	await cluster.act('node1', 'stop');
	await until('it is an incident', () => hasOngoing('member_unreachable'), 40_000);
	await page.waitForTimeout(2_000);
	await cluster.act('node3', 'stop');
	await until('it is an outage', () => hasOngoing('no_quorum'));

	await cluster.act('node1', 'start');
	const back = Date.now();
	await until(
		'node3 is an incident',
		async () => (await incidentsOf(cluster)).length === 3,
		40_000
	);
	await cluster.act('node3', 'start');
	await page.waitForTimeout(10_000);

	const earlier = (await incidentsOf(cluster)).filter(({ node }) => node !== 'node3');
	expect(earlier).toHaveLength(2);
	for (const { ended } of earlier) expect(ended).toBeLessThan(back + 3_000);
});

test('a quorum that is lost twice within seconds is logged twice', async ({ cluster }) => {
	const logged = () => kindsOf(cluster, 'quorum_lost,quorum_back');
	await cluster.act('node3', 'stop');
	await cluster.act('node2', 'stop');
	await until('it is lost', async () => (await logged()).length > 0);
	await cluster.act('node2', 'start');
	await until('it is back', async () => (await logged()).at(-1) === 'quorum_back');
	await cluster.act('node2', 'stop');
	await expect.poll(async () => (await logged()).at(-1)).toBe('quorum_lost');
});

test('the charts keep a node that was removed', async ({ page, cluster }) => {
	await page.goto('/metrics');
	const memory = page.getByRole('figure', { name: 'Memory' });
	await expect(memory).toContainText('node3');
	await cluster.act('node3', 'decommission');
	await page.reload();
	await expect(page.getByRole('region', { name: 'Prometheus' })).not.toContainText('node3');
	await expect(memory).toContainText('node3');
});

test('a finished operation stays finished when the launcher restarts', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectDown();
	await page.goto('/');
	await button(page, 'Add node').click();
	await page.getByLabel('Learner only').check();
	await button(page, 'Add node').click();
	await expect(page.getByRole('list', { name: 'Steps' })).toBeVisible();
	await expect(button(page, 'Run in background')).toHaveCount(0, { timeout: 30_000 });

	const connection = page.getByRole('complementary', { includeHidden: true });
	await cluster.stopLauncher('SIGKILL');
	await expect(connection).toContainText('Reconnecting');
	await cluster.startLauncher();
	await expect(connection).toContainText('Live', { timeout: 20_000 });
	await expect(page.getByRole('dialog')).not.toContainText(/Running|Outcome unknown/);
});

test('the launcher shows that a node could not deliver an alert', async ({ page, cluster }) => {
	const webhook = createServer((_, response) => response.writeHead(500).end());
	await new Promise<void>((listening) => webhook.listen(0, '127.0.0.1', listening));
	try {
		const url = `http://127.0.0.1:${(webhook.address() as AddressInfo).port}/`;
		await cluster.json('PUT', '/api/v1/alerts', { webhook: { url, format: 'json', headers: {} } });
		await cluster.act('node3', 'stop');
		await page.goto('/events');
		await expect(page.getByText('The webhook did not accept an alert').first()).toBeVisible({
			timeout: 25_000
		});
	} finally {
		webhook.close();
	}
});

test('the charts of an earlier period have its marks', async ({ page, cluster }) => {
	const from = Date.now();
	const leader = await cluster.follower();
	await cluster.act(leader, 'transfer');
	const { term } = await cluster.shape();
	await page.waitForTimeout(2_000);
	const to = Date.now();

	// Each change of the alert settings is an event.
	for (let n = 0; n < 110; n += 1) await cluster.json('PUT', '/api/v1/alerts', { webhook: null });
	await page.goto(`/metrics?from=${from}&to=${to}`);
	await expect(page.getByRole('figure', { name: 'Throughput' })).toContainText(`term ${term}`);
});

// During and after an outage: alerts, the incident and the accuracy of figures.

import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import type { Page } from '@playwright/test';
import type { Event } from '../../src/lib/api/types';
import { expect, test, until, type Cluster } from './fixtures';

test.use({ clusterOptions: { own: true } });
test.describe.configure({ timeout: 120_000 });

const MINUTE = 60_000;

async function followers(cluster: Cluster): Promise<string[]> {
	const leader = await cluster.leader();
	return (await cluster.shape()).voters.filter((name) => name !== leader);
}

/** Makes the page a background tab, which gets no frames. Returns the texts of its notifications. */
const hide = (page: Page) =>
	page.evaluateHandle(() => {
		const shown: string[] = [];
		Object.assign(window, {
			requestAnimationFrame: () => 1,
			Notification: function (title: string, { body }: NotificationOptions) {
				shown.push(`${title}: ${body}`);
			}
		});
		Object.defineProperty(document, 'hidden', { value: true });
		document.dispatchEvent(new window.Event('visibilitychange'));
		return shown;
	});

test('a lost quorum alerts a webhook and a background tab, and is one incident', async ({
	page,
	context,
	cluster,
	openContext
}) => {
	const received: string[] = [];
	const webhook = createServer(async (request, response) => {
		received.push(await text(request));
		response.end();
	}).unref();
	await once(webhook.listen(0, '127.0.0.1'), 'listening');
	const delivered = (part: string) =>
		until(`the webhook has "${part}"`, () => received.some((body) => body.includes(part)), MINUTE);

	await context.grantPermissions(['notifications']);
	await page.clock.install();
	await page.goto('/events');
	await page.getByRole('button', { name: 'Alerts' }).click();
	await page.getByLabel('Notify me in this browser').check();
	await expect(page.locator('form')).not.toHaveAttribute('inert');
	await page.getByLabel('URL').fill(`http://127.0.0.1:${(webhook.address() as AddressInfo).port}/`);
	await page.getByRole('button', { name: 'Save and test' }).click();
	await delivered('test alert');
	const notifications = await hide(page);
	const stopped = await followers(cluster);
	for (const name of stopped) await cluster.act(name, 'stop');
	await delivered('Next: start the voters');
	expect(received.at(-1)).toContain('quorum because');
	await expect.poll(() => page.title()).toMatch(/^No quorum/);
	await expect
		.poll(() => notifications.jsonValue())
		.toEqual([expect.stringContaining(': Outage: ')]);
	await expect(cluster.put('rejected', 'x')).rejects.toThrow(/50[34]/);

	// A list that cannot be read must not look empty.
	const access = await (await openContext()).newPage();
	await access.goto('/access');
	await expect(access.getByText('The users and roles could not be loaded')).toBeVisible();
	await expect(access.getByText(/No (users|roles) yet/)).toHaveCount(0);
	await access.close();

	// Even below an incident, a low screen shows the nodes.
	const overview = await (await openContext({ viewport: { width: 1280, height: 720 } })).newPage();
	await overview.goto('/');
	const incident = overview.getByRole('article').filter({ hasText: 'Outage' });
	await expect(incident).toContainText('Ongoing for');
	await expect(overview.locator('tbody[data-node]').first()).toBeInViewport();

	// By now the tab has closed its stream, and still follows the cluster.
	await page.clock.fastForward(MINUTE);
	for (const name of stopped) await cluster.act(name, 'start');
	await delivered('Resolved after');
	webhook.close();
	await expect.poll(() => page.title(), { timeout: 30_000 }).toMatch(/^Events/);

	// The resolved incident leaves the Overview, and stays on the Events page.
	await expect(incident).toBeHidden();
	await overview.getByRole('link', { name: 'All events' }).click();
	await expect(incident).toContainText(/Resolved after .* at least \d+ requests? failed/);
	await expect(incident).not.toContainText('Start the voters');
	await incident.getByRole('link', { name: 'Timeline' }).click();
	await expect(overview).toHaveURL(/since=\d+&until=\d+/);
	await overview.getByRole('searchbox').fill('asked to start');
	await expect(overview).toHaveURL(/q=asked/);
	await expect(overview.getByRole('list', { name: 'Events' })).toContainText(
		`asked to start ${stopped[0]}`
	);
	await incident.getByRole('link', { name: `${stopped[0]} log` }).click();
	await expect(overview.getByText(/^From \d/)).toBeVisible();
	await expect(overview.getByText(/^[1-9][\d,]* lines/)).toBeVisible();
});

test('the lag, the time as leader and the length of an outage are correct after failures', async ({
	page,
	cluster
}) => {
	const lastLog = async (name: string) => (await cluster.node(name)).last_log ?? 0;
	const [restarted = '', next = ''] = await followers(cluster);
	// A long log, so that a lag counted from its start stands out.
	for (let n = 0; (await lastLog(restarted)) < 100; n++) await cluster.put(`log/${n}`, 'x');
	const kept = await lastLog(restarted);
	await cluster.act(restarted, 'stop');
	await cluster.act(next, 'transfer');
	await cluster.put('log/missed', 'x');
	await page.goto('/metrics');
	const chart = page.getByRole('figure').filter({ hasText: 'Replication lag' });
	await expect(chart).toContainText(new RegExp(`${restarted}: (now )?unknown`));
	await cluster.act(restarted, 'start');
	await expect(chart).toContainText(`${restarted}: now 0`);
	const summary = new RegExp(`${restarted}: .*?highest (\\d+)`);
	const highest = Number(summary.exec((await chart.textContent()) ?? '')?.[1]);
	expect(highest).toBeLessThan(kept);

	const frozen = await followers(cluster);
	for (const name of frozen) await cluster.freeze(name);
	await until('there is no quorum for 3 s', async () => {
		const { health, since } = await cluster.shape();
		return health === 'no_quorum' && Date.now() - since > 3_000;
	});
	const thawed = Date.now();
	for (const name of frozen) await cluster.thaw(name);
	await cluster.ready(3);

	// An earlier outage of ten minutes, half of which is before the timeline's 15 minutes.
	const earlier = (kind: string, minutes: number): Event => ({
		id: -minutes,
		t: thawed - minutes * MINUTE,
		severity: 'info',
		kind,
		node: 'node1',
		term: 0,
		text: '',
		actor: 'node1'
	});
	await page.route('**/api/v1/events?*', async (route) => {
		const { events } = (await (await route.fetch()).json()) as { events: Event[] };
		events.push(
			earlier('quorum_back', 10),
			earlier('quorum_lost', 20),
			earlier('leader_elected', 30)
		);
		await route.fulfill({ json: { events } });
	});
	await page.goto('/');
	await expect(page.getByTestId('leadership-sum')).toContainText(/10m \d\ds without a leader/);
	const leading = page.getByText('Leader for', { exact: true }).locator('+ dd');
	await expect(leading).toHaveText(/^\s*\d+ s\s*$/);
	const seconds = parseInt(await leading.innerText());
	expect(seconds).toBeLessThanOrEqual((Date.now() - thawed) / 1_000 + 1);
});

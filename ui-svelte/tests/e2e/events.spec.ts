// The events page: filters, live updates and details.

import { readFile } from 'node:fs/promises';
import type { Page } from '@playwright/test';
import type { Event } from '../../src/lib/api/types';
import { expect, test, until, type Cluster } from './fixtures';

// These tests restart nodes. On a shared cluster, that would add up to a `repeated_restarts` finding.
test.use({ clusterOptions: { own: true } });

const rows = (page: Page) => page.getByRole('list', { name: /^Events/ }).getByRole('listitem');

async function list(cluster: Cluster, query = ''): Promise<Event[]> {
	const { events } = await cluster.json<{ events: Event[] }>('GET', `/api/v1/events?${query}`);
	return events;
}

/** Restarts a node, and returns the text of the request's event. */
async function restart(cluster: Cluster, node: string): Promise<string> {
	const operation = await cluster.act(node, 'restart');
	return `An operator asked to restart ${node} (operation ${operation.id})`;
}

test('requests are listed with their actor, filtered, kept in the URL and exported @smoke', async ({
	page,
	cluster
}) => {
	const requested = await restart(cluster, 'node2');
	await page.goto('/events');
	await expect(rows(page).filter({ hasText: requested })).toBeVisible();

	await page.getByRole('button', { name: 'All kinds' }).click();
	await page.getByRole('checkbox', { name: 'Restart requested' }).check();
	await page.getByRole('checkbox', { name: 'Started', exact: true }).check();
	await page.keyboard.press('Escape');
	await page.getByLabel('Node', { exact: true }).selectOption('node2');
	const query = 'kind=restart,started&node=node2';
	const wanted = await list(cluster, query);
	expect(wanted.length).toBeGreaterThan(1);
	await expect(rows(page)).toHaveCount(wanted.length);
	expect(new URL(page.url()).searchParams.get('kind')).toBe('restart,started');

	await page.reload();
	await expect(rows(page)).toHaveCount(wanted.length);
	await expect(page.getByRole('button', { name: '2 kinds' })).toBeVisible();

	const download = page.waitForEvent('download');
	await page.getByRole('button', { name: 'Export JSONL' }).click();
	const file = await (await download).path();
	const lines = (await readFile(file, 'utf8')).trimEnd().split('\n');
	expect(lines.map((line) => JSON.parse(line) as Event)).toEqual(wanted);

	await page.getByRole('searchbox').fill('ASKED');
	await expect(rows(page)).toHaveCount(wanted.filter(({ text }) => /asked/i.test(text)).length);
	await page.getByRole('searchbox').fill('nothing is like this');
	await expect(page.getByText('No matching events')).toBeVisible();
	await page.getByRole('button', { name: 'Clear', exact: true }).click();
	await expect(rows(page).first()).toBeVisible();
	expect(new URL(page.url()).search).toBe('');

	await page.getByLabel('Severity').selectOption('error');
	await expect(page).toHaveURL(/severity=error/);
	const errors = (await list(cluster, 'severity=error')).length;
	await (errors === 0
		? expect(page.getByText('No matching events')).toBeVisible()
		: expect(rows(page)).toHaveCount(errors));
});

test('new events appear at the top, or are held back while the list is scrolled down', async ({
	page,
	cluster
}) => {
	for (let round = 0; (await list(cluster)).length < 15 && round < 5; round++) {
		await cluster.act(await cluster.follower(), 'restart');
	}
	await page.setViewportSize({ width: 1280, height: 600 });
	await page.goto('/events');
	await expect(rows(page).first()).toBeVisible();
	const shown = await restart(cluster, 'node2');
	await expect(rows(page).filter({ hasText: shown })).toBeInViewport();

	await rows(page).first().hover();
	await page.mouse.wheel(0, 200);
	const pill = page.getByRole('button', { name: /^\d+ new$/ });
	const held = await restart(cluster, 'node3');
	await expect(pill).toBeVisible();
	await expect(rows(page).filter({ hasText: held })).toHaveCount(0);
	await pill.click();
	await expect(rows(page).filter({ hasText: held })).toBeInViewport();
	await expect(pill).toBeHidden();
});

test('an event has a page with all its details', async ({ page, cluster, checks }) => {
	const name = await cluster.follower();
	await cluster.kill(name);
	const crash = await until('the crash is an event', async () =>
		(await list(cluster, 'kind=crashed')).find(({ node }) => node === name)
	);
	await page.goto('/events');
	await rows(page)
		.filter({ hasText: `${name}: was killed` })
		.click();
	const details = page.getByRole('dialog', { name: `Event ${crash.id}` });
	await expect(details).toContainText('Crashed');
	await expect(details).toContainText('was killed (signal 9)');
	const last = crash.exit?.lines.at(-1) ?? '';
	expect(last).not.toBe('');
	await expect(details.getByRole('region', { name: 'Last log lines' })).toContainText(last);
	await expect(details.getByRole('link', { name })).toHaveAttribute('href', `/nodes/${name}`);
	await page.keyboard.press('Escape');
	await expect(details).toBeHidden();

	await page.goto(`/events?event=${crash.id}`);
	await expect(details).toContainText('was killed (signal 9)');
	await page.goto('/events?event=987654321');
	await expect(page.getByText('Event 987654321 was not found')).toBeVisible();
	await cluster.ready(3);
	expect(checks.found()).toEqual([]);
});

test('an event links to its operation', async ({ page, cluster }) => {
	const operation = await cluster.act('node2', 'restart');
	await page.goto('/events?kind=restart');
	await rows(page)
		.filter({ hasText: `(operation ${operation.id})` })
		.first()
		.click();
	await page.getByRole('link', { name: `Operation ${operation.id}`, exact: true }).click();
	await expect(page.getByRole('heading', { level: 1 })).toHaveText('Restart node2');
});

test('the list can be used with the keyboard', async ({ page, cluster }) => {
	const [newest, second] = await list(cluster);
	await page.goto('/events');
	await expect(rows(page).first()).toBeVisible();
	await page.keyboard.press('j');
	await page.keyboard.press('j');
	await page.keyboard.press('Enter');
	await expect(page.getByRole('dialog', { name: `Event ${second?.id}` })).toBeVisible();
	await page.keyboard.press('Escape');
	await page.keyboard.press('k');
	await page.keyboard.press('Enter');
	await expect(page.getByRole('dialog', { name: `Event ${newest?.id}` })).toBeVisible();
});

test('the filters are in a sheet on a phone @phone', async ({ page }) => {
	await page.goto('/events');
	await page.getByRole('button', { name: 'Filters' }).click();
	const sheet = page.getByRole('dialog', { name: 'Filters' });
	await sheet.getByLabel('Severity').selectOption('error');
	await sheet.getByRole('button', { name: 'Show events' }).click();
	await expect(page).toHaveURL(/severity=error/);
	await expect(page.getByRole('button', { name: 'Filters (1)' })).toBeVisible();
});

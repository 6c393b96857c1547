// The watch page.

import type { Page } from '@playwright/test';
import { detail } from './editor';
import { expect, test } from './fixtures';
import { PASSWORD, signIn } from './sign-in';

const state = (page: Page) => page.getByTestId('feed-state');
const rows = (page: Page) => page.getByTestId('rows');
const shown = (page: Page) =>
	page.getByRole('list', { name: 'Changes, newest last' }).getByRole('listitem');

test('changes appear in order, including those received while paused @smoke', async ({
	page,
	cluster
}) => {
	const name = (n: number) => `ordered/${String(n).padStart(3, '0')}`;
	await page.goto('/data/watch?prefix=ordered%2F');
	await expect(state(page)).toHaveText('Live');
	for (let n = 0; n < 50; n += 1) await cluster.put(name(n), `value ${n}`);
	await cluster.put('elsewhere/a', 'not of this prefix');
	await expect(rows(page)).toHaveText('50 rows');

	await page.keyboard.press('p');
	await expect(page.getByRole('button', { name: 'Resume' })).toBeVisible();
	for (let n = 50; n < 100; n += 1) await cluster.put(name(n), `value ${n}`);
	await expect(state(page)).toHaveText('Paused, 50 new');
	await expect(rows(page)).toHaveText('50 rows');
	await page.getByRole('button', { name: 'Resume' }).click();
	await expect(rows(page)).toHaveText('100 rows');
	await expect(shown(page).last()).toContainText('099');

	// All rows are there, in the order of the writes.
	const seen: string[] = [];
	const list = page.getByRole('list', { name: 'Changes, newest last' });
	for (let n = 0; n < 100; n += 10) {
		await list.evaluate((element, at) => element.scrollTo(0, at * 36), n);
		const at = shown(page)
			.filter({ hasText: name(n).slice(-3) })
			.first();
		await expect(at).toBeVisible();
		const texts = await shown(page).allInnerTexts();
		for (const text of texts) {
			const found = /ordered\/\s*(\d{3})/.exec(text)?.[1];
			if (found !== undefined && !seen.includes(found)) seen.push(found);
		}
	}
	expect(seen).toEqual(Array.from({ length: 100 }, (_, n) => String(n).padStart(3, '0')));

	await cluster.json('DELETE', '/v1/kv/ordered%2F099');
	await expect(rows(page)).toHaveText('101 rows');
	await page.getByRole('searchbox', { name: 'Filter by key' }).fill('/099');
	await expect(rows(page)).toHaveText('2 of 101 rows');
	await expect(shown(page).last()).toContainText('Deleted');
	await shown(page).first().getByRole('link').click();
	await expect(page).toHaveURL(/\/data\?key=ordered%2F099/);
});

test('a watch starts at a revision, and reports an invalid one', async ({
	page,
	cluster,
	checks
}) => {
	const put = await cluster.json<{ revision: number }>('PUT', '/v1/kv/since%2Fa', 1);
	await cluster.put('since/b', 'two');
	await page.goto(`/data/watch?prefix=since%2F&from=${put.revision}`);
	await expect(rows(page)).toHaveText('2 rows');
	checks.expectStatus(400, /^\/v1\/watch/);
	await page.getByLabel('From revision').fill('99999999');
	await page.getByRole('button', { name: 'Watch', exact: true }).click();
	await expect(page.getByRole('alert')).toContainText('The watch failed');
	await page.getByRole('button', { name: 'Watch from the latest revision' }).click();
	await expect(state(page)).toHaveText('Live');
	await cluster.put('since/c', 'three');
	await expect(rows(page)).toHaveText('1 row');
});

test('the number of rows is limited', async ({ page, cluster }) => {
	test.setTimeout(90_000);
	await page.goto('/data/watch?prefix=flood%2F');
	await expect(state(page)).toHaveText('Live');
	for (let batch = 0; batch < 45; batch += 1) {
		const success = Array.from({ length: 128 }, (_, n) => ({
			put: { key: `flood/${batch * 128 + n}`, value: 'x' }
		}));
		await cluster.json('POST', '/v1/txn', { success });
	}
	await expect(rows(page)).toHaveText('5,000 rows');
	await expect(page.getByText('760 older rows dropped')).toBeVisible();
	expect(await shown(page).count()).toBeLessThan(80);
});

test.describe('after a lost connection', () => {
	test.use({ clusterOptions: { own: true } });
	test('the watch resumes and misses nothing', async ({ page, cluster, checks }) => {
		test.setTimeout(120_000);
		checks.expectDown();
		checks.expectStatus(503, /^\/v1\//);
		await page.goto('/data/watch?prefix=break%2F');
		await expect(state(page)).toHaveText('Live');
		await cluster.put('break/1', 'x');
		await expect(rows(page)).toHaveText('1 row');
		const port = new URL((await cluster.nodes()).map((node) => `http://${node.address}`)[0] ?? '');
		await cluster.stopLauncher('SIGKILL');
		await expect(state(page)).toContainText('Reconnecting');
		// Write to a node directly while the launcher is down.
		for (const n of [2, 3]) {
			await fetch(new URL(`/v1/kv/break%2F${n}`, port), { method: 'PUT', body: 'x' });
		}
		await cluster.startLauncher();
		await expect(state(page)).toHaveText('Live', { timeout: 30_000 });
		await expect(rows(page)).toHaveText('3 rows');
		await expect(shown(page).last()).toContainText('3');
	});
});

test.describe('a user who may read a single key', () => {
	test.use({ clusterOptions: { nodes: 1, token: 'a-token-of-enough-letters' } });

	test('watches that key', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		await cluster.json('PUT', '/v1/roles/admins', { permissions: [{ allow: 'admin' }] });
		await cluster.json('PUT', '/v1/users/grace', { password: PASSWORD, roles: ['admins'] });
		await cluster.json('PUT', '/v1/roles/flag', { permissions: [{ allow: 'read', key: 'flag' }] });
		await cluster.json('PUT', '/v1/users/ada', { password: PASSWORD, roles: ['flag'] });
		const { revision } = await cluster.json<{ revision: number }>('PUT', '/v1/kv/flag', 1);
		await page.goto('/data');
		await signIn(page, 'ada');

		const ofKey = detail(page).getByRole('link', { name: 'Watch' });
		await expect(ofKey).toBeVisible();
		await ofKey.click();
		await expect(state(page)).toHaveText('Live');
		await cluster.put('flags', 'another key');
		await cluster.put('flag', 'enabled');
		await expect(shown(page)).toHaveText([/enabled/]);

		await page.getByLabel('From revision').fill(String(revision));
		await page.keyboard.press('Enter');
		await expect(rows(page)).toHaveText('2 rows');

		// The button of the list has no readable prefix to watch.
		await page.getByRole('link', { name: 'Keys', exact: true }).click();
		await page.getByRole('link', { name: 'Watch' }).first().click();
		await expect(state(page)).toHaveText('Live');
	});
});

test('on a narrow screen, a long feed scrolls in its card', async ({ page, cluster }) => {
	await page.setViewportSize({ width: 390, height: 800 });
	await page.goto('/data/watch?prefix=narrow%2F');
	await expect(state(page)).toHaveText('Live');

	for (let n = 0; n < 60; n += 1) await cluster.put(`narrow/${n}`, '');
	await expect(rows(page)).toHaveText('60 rows');
	const card = await page.getByRole('region', { name: 'Changes' }).boundingBox();
	expect(card?.height).toBeLessThan(800);
});

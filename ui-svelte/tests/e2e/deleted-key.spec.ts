// The history of a key that no longer exists.

import type { Page } from '@playwright/test';
import { detail, row } from './editor';
import { expect, test } from './fixtures';

const restore = (page: Page) => page.getByRole('button', { name: 'Restore version 1' });

test('a deleted key is opened by its name, and a version is restored', async ({
	page,
	cluster
}) => {
	await cluster.put('gone/a', 'first');
	await cluster.put('gone/a', 'second');
	await cluster.json('DELETE', '/v1/kv/gone/a');

	await page.goto('/data');
	await page.getByLabel('Prefix or exact key').fill('gone/a');
	await page.keyboard.press('Enter');
	await expect(detail(page).getByRole('listitem')).toHaveText([
		/Deleted/,
		/Version 2/,
		/Version 1/
	]);
	await page.getByRole('button', { name: /^Version 2/ }).click();
	await expect(detail(page)).toContainText('second');

	await restore(page).click();
	await expect(row(page, 'gone/a')).toBeVisible();
	expect(await cluster.get('gone/a')).toBe('first');

	await page.getByRole('button', { name: 'Undo', exact: true }).click();
	await expect(page.getByText('Deleted gone/a')).toBeVisible();
	expect(await cluster.get('gone/a')).toBeNull();
});

test('a key that did not exist yet is not restored from the past', async ({ page, cluster }) => {
	const { revision } = await cluster.json<{ revision: number }>('GET', '/v1/revision');
	await cluster.put('later', 'first');
	await cluster.put('later', 'live');

	await page.goto(`/data?key=later&at=${revision}`);
	await expect(restore(page)).toBeDisabled();
	await expect(detail(page)).toContainText('The key did not exist at this revision');
});

test('a restore does not overwrite a key that was created again', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectStatus(412, /again/);
	await cluster.put('again', 'old');
	await cluster.json('DELETE', '/v1/kv/again');
	await page.goto('/data?key=again');
	await expect(restore(page)).toBeVisible();

	await cluster.put('again', 'new');
	await restore(page).click();
	await expect(page.getByText('again was not restored')).toBeVisible();
	expect(await cluster.get('again')).toBe('new');
	await expect(detail(page)).not.toContainText('Key not found');
});

test('an expired key does not come back without its lease', async ({ page, cluster, checks }) => {
	checks.expectStatus(404, /expired/);
	const { id } = await cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
	await cluster.json('PUT', `/v1/kv/expired?lease=${id}`, 1);
	await cluster.json('DELETE', `/v1/leases/${id}`);
	await page.goto('/data?key=expired');
	await expect(restore(page)).toBeVisible();

	await restore(page).click();
	await page.getByRole('button', { name: 'Restore value and expiry' }).click();
	await expect(page.getByText('The lease of that version has ended')).toBeVisible();
	expect(await cluster.get('expired')).toBeNull();
});

test('a key that never existed has no versions', async ({ page }) => {
	await page.goto('/data?key=never');
	await expect(detail(page)).toContainText('No versions');
	await expect(detail(page).getByRole('button', { name: 'Create key' })).toBeEnabled();
});

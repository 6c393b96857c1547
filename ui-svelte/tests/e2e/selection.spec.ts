// Deleting the selected keys.

import type { Page } from '@playwright/test';
import { expect, test, until, type Cluster } from './fixtures';
import { PASSWORD, signIn } from './sign-in';
import { button } from './setup';

async function revisionOf(cluster: Cluster): Promise<number> {
	return (await cluster.json<{ revision: number }>('GET', '/v1/revision')).revision;
}

/** Writes `count` keys, selects them all, and opens the dialog that deletes them. */
async function select(page: Page, cluster: Cluster, prefix: string, count: number): Promise<void> {
	for (let n = 0; n < count; n += 1) await cluster.put(`${prefix}${n}`, 'old');
	await page.setViewportSize({ width: 1440, height: 900 + 40 * count });
	await page.goto(`/data?prefix=${prefix}`);

	const boxes = page.getByRole('checkbox', { name: /^Select / });
	await boxes.first().click();
	await boxes.nth(count - 1).click({ modifiers: ['Shift'] });
	await button(page, 'Delete').click();
}

test('one undo brings back the selected keys, and changed ones are skipped', async ({
	page,
	cluster
}) => {
	await select(page, cluster, 'chosen/', 4);
	await cluster.put('chosen/1', 'new');
	await cluster.json('DELETE', '/v1/kv/chosen/2');
	const revision = (await revisionOf(cluster)) + 1;

	await button(page, 'Delete 4 keys').click();
	const dialog = page.getByRole('dialog');
	await expect(dialog.getByRole('listitem')).toHaveText(['chosen/1', 'chosen/2']);
	expect(await revisionOf(cluster)).toBe(revision);
	await expect(dialog).toContainText(
		`Deleted 2 keys at revision ${revision.toLocaleString('en')}.`
	);
	await button(page, 'Close').click();

	await button(page, 'Key list actions').click();
	await page.getByRole('menuitem', { name: 'Undo changes' }).click();
	await page.getByText('One revision').click();
	await page.getByRole('textbox', { name: 'Revision' }).fill(String(revision));
	await button(page, 'Preview').click();
	await button(page, 'Restore 2 keys').click();
	await until('they are back', async () => (await cluster.get('chosen/0')) !== null);
	const values = await Promise.all([0, 1, 2, 3].map((n) => cluster.get(`chosen/${n}`)));
	expect(values).toEqual(['old', 'new', null, 'old']);
});

test('a selected lock key is skipped', async ({ page, cluster }) => {
	// The key of this lock sorts first, so it is one of the three selected rows.
	const { lease } = await cluster.json<{ lease: string }>('POST', '/v1/locks/locked%2F-job', {
		ttl: 600
	});
	await select(page, cluster, 'locked/', 3);
	await expect(page.getByRole('dialog')).toContainText('1 lock or election key will be skipped');

	await button(page, 'Delete 2 keys').click();
	await expect(page.getByText('Deleted 2 keys')).toBeVisible();
	expect(await cluster.get(`locked/-job/${lease}`)).not.toBeNull();
	await cluster.json('DELETE', `/v1/leases/${lease}`);
});

test('a large selection of long keys takes a revision for every 128 keys', async ({
	page,
	cluster
}) => {
	await select(page, cluster, 'many-chosen/'.padEnd(4_000, 'x'), 130);
	const before = await revisionOf(cluster);

	await button(page, 'Delete 130 keys').click();
	await expect(page.getByText('Deleted 130 keys')).toBeVisible();
	expect(await revisionOf(cluster)).toBe(before + 2);
});

test('a batch without a response is still reported after Cancel', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectDown();
	await select(page, cluster, 'unanswered/', 3);
	await page.route('**/v1/txn', async (route) => {
		await route.fetch();
		await route.abort('connectionreset');
	});

	await button(page, 'Delete 3 keys').click();
	await expect(button(page, 'Retry')).toBeVisible();
	await button(page, 'Cancel').click();
	await expect(button(page, 'Retry')).toBeHidden();
	await expect(page.getByRole('dialog')).toContainText('the last batch may have been applied');
});

test.describe('with users', () => {
	test.use({ clusterOptions: { nodes: 1, token: 'a-token-of-enough-letters' } });

	test('a forbidden key is named before anything is deleted', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		const permissions = [{ allow: 'admin' }, { allow: 'read' }, { allow: 'write', key: 'mixed/0' }];
		await cluster.json('PUT', '/v1/roles/some', { permissions });
		await cluster.json('PUT', '/v1/users/ada', { password: PASSWORD, roles: ['some'] });
		await page.goto('/data');
		await signIn(page, 'ada');
		await expect(page.getByLabel('Prefix or exact key')).toBeVisible();

		await select(page, cluster, 'mixed/', 2);
		await expect(button(page, 'Delete 2 keys')).toBeDisabled();
		await expect(page.getByRole('dialog')).toContainText(
			'You do not have permission to delete mixed/1'
		);
	});
});

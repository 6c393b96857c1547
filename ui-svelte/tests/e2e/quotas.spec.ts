// Quotas, and what users who are not operators see of them and of the settings.

import { enterValue } from './editor';
import { expect, test } from './fixtures';
import { PASSWORD, signIn } from './sign-in';

test.describe('an operator', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('adds, changes and removes a quota', async ({ page, cluster, checks }) => {
		for (const status of [409, 412]) checks.expectStatus(status, /quotas/);
		for (const name of ['a', 'b', 'c', 'd']) await cluster.put(`shop/${name}`, '1');
		await page.goto('/usage');
		const card = page.getByRole('region', { name: 'Quotas' });
		const dialog = page.getByRole('dialog');
		const add = async (keys: string) => {
			await card.getByRole('button', { name: 'Add quota' }).click();
			await dialog.getByLabel('Prefix').fill('shop/');
			await dialog.getByLabel('Maximum size').fill('1048577');
			await dialog.getByLabel('Maximum number of keys').fill(keys);
			await dialog.getByRole('button', { name: 'Save' }).click();
		};

		await add('5');
		await expect(card).toContainText('28 B of 1,048,577 B, 4 of 5 keys');
		await expect(card).toContainText('Nearly full');

		await add('6');
		await expect(dialog).toContainText('This prefix already has a quota');
		await dialog.getByRole('button', { name: 'Cancel' }).click();

		await card.getByRole('button', { name: 'Edit the quota for shop/' }).click();
		await expect(dialog.getByLabel('Maximum number of keys')).toHaveValue('5');
		await dialog.getByLabel('Maximum number of keys').fill('100');
		await dialog.getByRole('button', { name: 'Save' }).click();
		await expect(card).toContainText('28 B of 1,048,577 B, 4 of 100 keys');
		await expect(card).not.toContainText('Nearly full');

		await card.getByRole('button', { name: 'Edit the quota for shop/' }).click();
		await cluster.json('PUT', '/v1/quotas?prefix=shop/', { keys_max: 50 });
		await dialog.getByRole('button', { name: 'Save' }).click();
		await expect(dialog).toContainText('The quota has changed since you opened it');
		await dialog.getByRole('button', { name: 'Cancel' }).click();
		await expect(card).toContainText('4 of 50 keys');

		await card.getByRole('button', { name: 'Remove the quota for shop/' }).click();
		await dialog.getByRole('button', { name: 'Remove quota' }).click();
		await expect(card).toContainText('No quotas');
	});
});

test.describe('a user with one prefix', () => {
	test.use({ clusterOptions: { nodes: 1, token: 'a-token-of-enough-letters' } });

	test('is held to its quota, and cannot change it', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		checks.expectStatus(507, /kv/);
		await cluster.put('shop/a', '1');
		await cluster.json('PUT', '/v1/quotas?prefix=shop/', { bytes_max: 10 });
		await cluster.json('PUT', '/v1/quotas?prefix=other/', { keys_max: 1 });
		const permissions = ['read', 'write'].map((allow) => ({ allow, prefix: 'shop/' }));
		await cluster.json('PUT', '/v1/roles/admin', { permissions: [{ allow: 'admin' }] });
		await cluster.json('PUT', '/v1/users/root', { password: PASSWORD, roles: ['admin'] });
		await cluster.json('PUT', '/v1/roles/shop', { permissions });
		await cluster.json('PUT', '/v1/users/ada', { password: PASSWORD, roles: ['shop'] });

		await page.goto('/usage');
		await signIn(page, 'ada');
		const card = page.getByRole('region', { name: 'Quotas' });
		await expect(card.getByRole('listitem')).toHaveText([/shop\/.*7 B of 10 B/]);
		await expect(card.getByRole('button')).toHaveCount(0);

		await page.goto('/settings');
		await expect(page.getByLabel('Maximum value size')).not.toBeEditable();
		await expect(page.getByRole('button', { name: 'Save' })).toHaveCount(0);

		await page.goto('/data?prefix=shop%2F&key=shop%2Fa');
		const detail = page.getByRole('region', { name: 'Key details' });
		await detail.getByRole('button', { name: 'Edit' }).click();
		await enterValue(detail, '1234567890');
		await detail.getByRole('button', { name: 'Save' }).click();
		await expect(detail.getByRole('alert')).toContainText('was not saved: quota exceeded');
		await expect(detail.getByRole('alert')).toContainText('The prefix shop/ is limited to 10 B.');
	});
});

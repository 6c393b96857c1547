// The settings of the cluster.

import type { Settings } from '../../src/lib/api/settings';
import { expect, test } from './fixtures';

/** Long enough for the stream to overtake the response. */
const SLOW_RESPONSE_MS = 2_000;

test.use({ clusterOptions: { nodes: 1 } });

test('an operator changes settings, and confirms a shorter history @smoke', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectStatus(400, /settings$/);
	const stored = () => cluster.json<Settings>('GET', '/v1/settings');
	const save = page.getByRole('button', { name: 'Save' });
	await page.goto('/settings');

	const valueSize = page.getByLabel('Maximum value size');
	await valueSize.fill('1 GiB');
	await save.click();
	await expect(valueSize).toHaveAccessibleDescription(/Must be between/);

	// Another operator's changes are kept, and count for the confirmation.
	await cluster.json('PATCH', '/v1/settings', { name: 'shop', history_age_seconds: 7 * 86_400 });
	const before = await stored();
	await valueSize.fill('2 MiB');
	await page.getByLabel('History age').fill('48h');
	await save.click();
	const dialog = page.getByRole('dialog', { name: 'Shorten the history?' });
	await expect(dialog).toContainText('from 7 d to 2 d');
	await dialog.getByRole('button', { name: 'Cancel' }).click();
	await expect(save).toBeFocused();
	expect(await stored()).toEqual(before);

	await save.click();
	await dialog.getByRole('button', { name: 'Shorten history' }).click();
	await expect(page.getByLabel('Name')).toHaveValue('shop');
	const changed = { value_bytes_max: 2 << 20, history_age_seconds: 2 * 86_400 };
	expect(await stored()).toEqual({ ...before, ...changed });
});

test('the cluster is named at every width, and in the title @smoke', async ({ page, cluster }) => {
	const name = page.getByTestId('cluster-name').filter({ visible: true });
	await page.goto('/settings');
	await expect(name).toHaveText((await cluster.shape()).id.slice(0, 8));

	await page.getByLabel('Name').fill('production');
	await page.getByRole('button', { name: 'Save' }).click();
	await expect(page).toHaveTitle('Settings · production · Axon');
	for (const width of [1440, 820, 320]) {
		await page.setViewportSize({ width, height: 800 });
		await expect(name).toHaveText('production');
	}

	await cluster.json('PATCH', '/v1/settings', { name: 'staging' });
	await expect(name).toHaveText('staging');

	// The name changes again while a response with the previous one is on its way.
	await page.route(
		'**/v1/me',
		async (route) => {
			const response = await route.fetch();
			await cluster.json('PATCH', '/v1/settings', { name: 'second' });
			await page.waitForTimeout(SLOW_RESPONSE_MS);
			await route.fulfill({ response });
		},
		{ times: 1 }
	);
	await cluster.json('PATCH', '/v1/settings', { name: 'first' });
	await expect(name).toHaveText('second');
});

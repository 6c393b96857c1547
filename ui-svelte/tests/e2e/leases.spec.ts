// The page of leases: locks with their holder and queue, and the effects of revoking a lease.

import { detail, enterValue } from './editor';
import { expect, test, until } from './fixtures';

interface Lock {
	token: number;
	lease: string;
}

test('a revoked lease passes its lock on @smoke', async ({ page, cluster }) => {
	const lock = (wait: number) =>
		cluster.json<Lock>('POST', '/v1/locks/jobs%2Fnightly', { ttl: 600, wait });
	const first = await lock(0);
	const second = lock(50);
	await page.goto('/leases');
	const locks = page.getByRole('region', { name: 'Locks and elections' });
	const row = locks.getByRole('row', { name: /jobs\/\s?nightly/ });
	await expect(row).toContainText(first.lease);
	const waiters = row.getByRole('cell').last();
	await expect(waiters).toHaveText(/[0-9a-f]{6}/);
	const waiting = await waiters.innerText();
	// On a phone the page does not scroll sideways.
	await page.setViewportSize({ width: 390, height: 844 });
	await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth)).toBe(390);

	await page.getByRole('button', { name: `Revoke ${first.lease}` }).click();
	const dialog = page.getByRole('dialog');
	await expect(dialog).toContainText('This releases jobs/nightly to the next waiter (1 waiting).');
	await dialog.getByRole('button', { name: 'Revoke lease' }).click();
	const next = await second;
	expect(waiting).toContain(next.lease);
	expect(next.token).toBeGreaterThan(first.token);
	await expect(row).toContainText(next.lease);
	await expect(page.getByRole('button', { name: `Revoke ${first.lease}` })).toHaveCount(0);
	await cluster.json('DELETE', `/v1/leases/${next.lease}`);
	await expect(locks).toHaveCount(0);
});

test('an undo neither releases a lock nor takes it again', async ({ page, cluster }) => {
	const { revision } = await cluster.json<{ revision: number }>('GET', '/v1/revision');
	await cluster.put('held/before', 'x');
	const { lease } = await cluster.json<Lock>('POST', '/v1/locks/held%2Fjob', { ttl: 600, wait: 0 });
	const key = `held/job/${lease}`;

	await page.goto(`/data?prefix=held%2F&at=${revision + 1}`);
	await page.getByRole('button', { name: 'Changes since' }).click();
	await page
		.getByRole('list', { name: 'Changed keys' })
		.getByRole('button', { name: 'Undo' })
		.click();
	await expect(page.getByRole('list', { name: 'Plan' })).toContainText('Skipped: part of a lock');
	await expect(page.getByRole('button', { name: 'Restore 0 keys' })).toBeDisabled();
	expect(await cluster.get(key)).not.toBeNull();

	await page.goto(`/data?key=${encodeURIComponent(key)}`);
	await detail(page).getByRole('button', { name: 'Delete' }).click();
	await page.getByRole('button', { name: 'Break lock' }).click();
	await expect(page.getByText(/^Deleted /)).toBeVisible();
	await expect(page.getByRole('button', { name: 'Undo' })).toHaveCount(0);
	expect(await cluster.get(key)).toBeNull();

	await page.goto(`/data?key=${encodeURIComponent(key)}`);
	await expect(page.getByRole('button', { name: 'Restore version 1' })).toBeDisabled();
});

test('a restored version has the lease that it had', async ({ page, cluster }) => {
	const { id } = await cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
	await cluster.json('PUT', `/v1/kv/expiring?lease=${id}`, 1);
	await cluster.put('expiring', '2');
	await page.goto('/data?key=expiring&view=history');

	const confirm = page.getByRole('button', { name: 'Restore value and expiry' });
	await page.getByRole('button', { name: 'Restore version 1' }).click();
	await expect(page.getByRole('dialog')).toContainText('will be deleted when that lease ends');
	await confirm.click();
	await expect(page.getByTestId('lease')).toContainText(id);

	await page.getByRole('button', { name: 'Restore version 2' }).click();
	await confirm.click();
	await expect(page.getByText('Reverted to version 2, which does not expire')).toBeVisible();
	await expect(page.getByTestId('lease')).toHaveCount(0);
	await cluster.json('DELETE', `/v1/leases/${id}`);
});

test('a confirmed restore that is rejected says so', async ({ page, cluster, checks }) => {
	checks.expectStatus(412, /^\/v1\/kv\//);
	await cluster.put('contested', '1');
	await cluster.json('PUT', '/v1/kv/contested?ttl=600', 2);
	await page.goto('/data?key=contested&view=history');
	await page.getByRole('button', { name: 'Restore version 1' }).click();
	await expect(page.getByRole('dialog')).toBeVisible();

	await cluster.put('contested', '3');
	await page.getByRole('button', { name: 'Restore value and expiry' }).click();
	await expect(page.getByRole('button', { name: 'Restore version 2' })).toBeVisible();
	await expect(page.getByRole('alert').filter({ hasText: 'was not restored' })).toBeVisible();
});

test('a key keeps its lease through every kind of write @smoke', async ({
	page,
	cluster,
	checks
}) => {
	const { id } = await cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
	await cluster.json('PUT', `/v1/kv/leased/a?lease=${id}`, { n: 1 });
	const stored = async () => {
		type Found = { items: { value: string; lease?: string }[] };
		return (await cluster.json<Found>('GET', '/v1/kv?prefix=leased/')).items[0];
	};
	const has = async (n: number) => {
		await until(`the value is ${n}`, async () => (await stored())?.value === `{"n":${n}}`);
		expect((await stored())?.lease).toBe(id);
	};
	const click = (name: string | RegExp) =>
		page.getByRole('button', { name, exact: true }).last().click();
	const menu = async (name: RegExp) => {
		await click('Key list actions');
		await page.getByRole('menuitem', { name }).click();
	};
	await page.goto('/data?prefix=leased%2F&key=leased%2Fa');
	await expect(page.getByTestId('lease')).toContainText(new RegExp(`${id}\\s+expires in (9|10)m`));

	await click('Edit');
	await enterValue(page, '{"n":2}');
	await click('Save');
	await has(2);

	await detail(page).getByText('History', { exact: true }).click();
	await click('Restore version 1');
	await has(1);

	await click('Import');
	const buffer = Buffer.from(JSON.stringify({ key: 'leased/a', value: '{"n":4}' }));
	await page.getByLabel('File to import').setInputFiles({ name: 'a.jsonl', mimeType: '', buffer });
	await click('Import 1 key');
	await has(4);
	await page.keyboard.press('Escape');

	const { revision } = await cluster.json<{ revision: number }>('DELETE', '/v1/kv/leased/a');
	await menu(/Undo changes/);
	await page.getByText('One revision').click();
	await page.getByRole('textbox', { name: 'Revision' }).fill(String(revision));
	await click('Preview');
	await expect(page.getByRole('list', { name: 'Plan' })).toContainText('leased/a');
	await click('Restore 1 key');
	await has(4);

	await page.reload();
	await click('Delete');
	await click('Delete key');
	await until('it is deleted', async () => (await stored()) === undefined);
	await click('Undo');
	await has(4);

	await page.goto('/data?key=leased%2Fa');
	await click('Edit');
	await page.getByLabel('Time to live').fill('2');
	checks.expectStatus(404, /leases/);
	await click('Save');
	await until('it expires', async () => (await stored()) === undefined);

	// A key whose lease ends during an edit does not come back as a permanent one.
	await cluster.json('PUT', `/v1/kv/leased/a?lease=${id}`, { n: 5 });
	await page.reload();
	await click('Edit');
	await enterValue(page, '{"n":6}');
	await cluster.json('DELETE', `/v1/leases/${id}`);
	checks.expectStatus(412, /leased/);
	checks.expectStatus(404, /leased/);
	await click('Save');
	await expect(page.getByRole('button', { name: 'Recreate key' })).toBeDisabled();
	await page.getByLabel('Time to live').fill('60');
	await click('Recreate key');
	await expect(page.getByTestId('deadline')).toContainText('Expires in');
	await cluster.json('DELETE', '/v1/kv/leased/a');
});

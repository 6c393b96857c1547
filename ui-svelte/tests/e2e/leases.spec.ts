// The page of leases: locks with their holder and queue, and the effects of revoking a lease.

import { expect, test } from './fixtures';

interface Lock {
	token: number;
	lease: string;
}

test('a revoked lease passes its lock on @smoke', async ({ page, cluster }) => {
	const lock = (wait: number) =>
		cluster.json<Lock>('POST', '/api/v1/locks/jobs%2Fnightly', { ttl: 600, wait });
	const first = await lock(0);
	const second = lock(9);
	await page.goto('/leases');
	const locks = page.getByRole('region', { name: 'Locks and elections' });
	const row = locks.getByRole('row', { name: /jobs\/\s?nightly/ });
	await expect(row).toContainText(first.lease);
	await expect(row.getByRole('cell').last()).toHaveText('1');
	// On a phone the tables scroll, not the page.
	await page.setViewportSize({ width: 390, height: 844 });
	await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth)).toBe(390);

	await page.getByRole('button', { name: `Revoke ${first.lease}` }).click();
	const dialog = page.getByRole('dialog');
	await expect(dialog).toContainText(
		'The lease releases jobs/nightly to the next waiter (1 waiting).'
	);
	await dialog.getByRole('button', { name: 'Revoke lease' }).click();
	const next = await second;
	expect(next.token).toBeGreaterThan(first.token);
	await expect(row).toContainText(next.lease);
	await expect(page.getByRole('button', { name: `Revoke ${first.lease}` })).toHaveCount(0);
	await cluster.json('DELETE', `/api/v1/leases/${next.lease}`);
	await expect(locks).toHaveCount(0);
});

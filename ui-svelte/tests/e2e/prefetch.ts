import { readdirSync } from 'node:fs';
import { expect, type Page } from '@playwright/test';

/** Waits until the page has prefetched the code of the other pages and dialogs. */
export async function prefetched(page: Page): Promise<void> {
	const files = () =>
		page.evaluate(() => {
			const names = performance.getEntriesByType('resource').map(({ name }) => name);
			return names.filter((name) => name.includes('/immutable/nodes/')).length;
		});
	const built = readdirSync('build/_app/immutable/nodes').filter((name) => name.endsWith('.js'));
	await expect.poll(files, { timeout: 30_000 }).toBeGreaterThanOrEqual(built.length);
}

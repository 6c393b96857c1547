// Navigation, themes and layout.

import type { Page } from '@playwright/test';
import { expect, test } from './fixtures';
import { prefetched } from './prefetch';

const ROUTES: { path: string; title: RegExp }[] = [
	{ path: '/', title: /^Overview/ },
	{ path: '/nodes/node1', title: /node1/ },
	{ path: '/nodes/node1/logs', title: /node1/ },
	{ path: '/data', title: /^Data/ },
	{ path: '/data?prefix=config%2F&read=local', title: /^Data/ },
	{ path: '/data/watch', title: /Watch/ },
	{ path: '/leases', title: /^Leases/ },
	{ path: '/access', title: /^Access/ },
	{ path: '/events', title: /^Events/ },
	{ path: '/metrics', title: /^Metrics/ },
	{ path: '/reference', title: /^API reference/ },
	{ path: '/operations', title: /^Operations/ }
];

const heading = (page: Page) => page.getByRole('heading', { level: 1 });

const palette = (page: Page) => page.getByRole('combobox', { name: /^Search pages/ });

const background = (page: Page) =>
	page.evaluate(() => getComputedStyle(document.body).backgroundColor);

/** Returns the elements that extend beyond the right edge of the window. */
const beyond = (page: Page) =>
	page.evaluate(() => {
		const width = document.documentElement.clientWidth;
		return document.documentElement.scrollWidth <= width
			? []
			: [...document.querySelectorAll('main *')]
					.filter((one) => one.getBoundingClientRect().right > width + 1)
					.map((one) => `${one.tagName} ${one.className}`.slice(0, 120));
	});

for (const { path, title } of ROUTES) {
	test(`${path} can be opened directly`, async ({ page }) => {
		await page.goto(path);
		await expect(heading(page)).toBeVisible();
		await expect(heading(page)).toHaveCount(1);
		await expect(page).toHaveTitle(/ · Axon$/);
		await expect(page).toHaveTitle(title);
	});
}

test('an unknown page and an unknown node have links to other pages', async ({ page }) => {
	await page.goto('/no/such/page');
	await expect(heading(page)).toHaveText('Page not found');
	await expect(page.getByRole('main')).toContainText('/no/such/page');
	await page.getByRole('main').getByRole('link', { name: 'Go to Overview' }).click();
	await expect(heading(page)).toHaveText('Overview');
	await page.goto('/nodes/nobody');
	await expect(page.getByRole('main')).toContainText('nobody');
	await expect(page.getByRole('main').getByRole('link', { name: /nodes/i }).first()).toBeVisible();
});

for (const width of [320, 390]) {
	test(`nothing scrolls sideways at ${width} px @phone`, async ({ page }) => {
		await page.setViewportSize({ width, height: 740 });
		for (const { path } of [...ROUTES, { path: '/no/such/page' }]) {
			await page.goto(path);
			await expect(heading(page)).toBeVisible();
			await expect(page.getByText('Connection: Live').locator('visible=true')).toBeVisible();
			await expect.poll(() => beyond(page), path).toEqual([]);
		}
	});
}

test('a phone reaches every page, the search, the theme and the shortcuts @phone', async ({
	page
}) => {
	await page.setViewportSize({ width: 320, height: 740 });
	await page.goto('/');
	for (const name of ['Data', 'Events', 'Metrics', 'Overview']) {
		await page.getByRole('navigation', { name: 'Main' }).getByRole('link', { name }).click();
		await expect(heading(page)).toHaveText(name);
		// The focus moves to the heading, for screen readers.
		await expect(heading(page)).toBeFocused();
	}
	await page.getByRole('button', { name: 'Search' }).click();
	await expect(palette(page)).toBeFocused();
	await page.keyboard.press('Escape');
	await page.getByRole('button', { name: 'More', exact: true }).click();
	await page.getByRole('menuitem', { name: 'Theme: dark' }).click();
	await expect(page.locator('html')).toHaveClass(/dark/);
	await page.getByRole('button', { name: 'More', exact: true }).click();
	await page.getByRole('menuitem', { name: 'Shortcuts' }).click();
	await expect(page.getByRole('dialog', { name: 'Shortcuts' })).toBeVisible();
});

test('the theme follows the system until one is chosen, which is kept', async ({ page }) => {
	await page.emulateMedia({ colorScheme: 'light' });
	await page.goto('/events');
	const light = await background(page);
	await page.emulateMedia({ colorScheme: 'dark' });
	await expect.poll(() => background(page)).not.toBe(light);
	const dark = await background(page);
	await page.getByRole('radio', { name: 'Light' }).check();
	await expect.poll(() => background(page)).toBe(light);
	await page.reload();
	await expect(page.getByRole('radio', { name: 'Light' })).toBeChecked();
	expect(await background(page)).toBe(light);
	// The shortcut switches to the next theme, which is dark.
	await page.keyboard.press('t');
	await expect.poll(() => background(page)).toBe(dark);
});

test('the first frame has the chosen theme', async ({ page }) => {
	await page.emulateMedia({ colorScheme: 'light' });
	await page.addInitScript(() => {
		localStorage.setItem('axon.theme', 'dark');
		requestAnimationFrame(() => {
			const dark = document.documentElement.classList.contains('dark');
			sessionStorage.setItem('first-frame', dark ? 'dark' : 'light');
		});
	});
	await page.goto('/events');
	await expect(heading(page)).toBeVisible();
	expect(await page.evaluate(() => sessionStorage.getItem('first-frame'))).toBe('dark');
});

test('shortcuts open every page, and are ignored in text fields', async ({ page }) => {
	await page.goto('/');
	await expect(heading(page)).toBeVisible();
	await page.keyboard.press('g');
	await page.keyboard.press('m');
	await expect(heading(page)).toHaveText('Metrics');
	await page.keyboard.press('?');
	const help = page.getByRole('dialog', { name: 'Shortcuts' });
	await expect(help).toBeVisible();
	await page.keyboard.press('Escape');
	await expect(help).toBeHidden();
	await page.keyboard.press('ControlOrMeta+k');
	const search = palette(page);
	await expect(search).toBeFocused();
	await page.keyboard.type('node2');
	await expect(
		page.getByRole('listbox', { name: 'Results' }).getByRole('option').first()
	).toContainText('node2');
	await page.keyboard.press('Enter');
	await expect(page).toHaveURL(/\/nodes\/node2$/);
	await page.keyboard.press('/');
	await expect(search).toBeFocused();
	// The keys are typed into the field.
	await page.keyboard.type('gnt?');
	await expect(search).toHaveValue('gnt?');
	await expect(page).toHaveURL(/\/nodes\/node2$/);
});

test('the palette finds keys, and opens them @smoke', async ({ page, cluster }) => {
	await cluster.put('palette/one', '1');
	await page.goto('/');
	await expect(heading(page)).toBeVisible();
	await page.keyboard.press('ControlOrMeta+k');
	await palette(page).fill('palette/');
	await page.getByRole('option', { name: 'palette/one' }).click();
	await expect(page).toHaveURL(/\/data\?.*key=palette%2Fone/);
	await cluster.send('DELETE', '/v1/kv/palette%2Fone');
});

test('the API reference is loaded on demand, and shows request bodies @smoke', async ({
	page,
	cluster
}) => {
	const requested: string[] = [];
	page.on('request', (request) => requested.push(request.url()));
	await page.goto('/');
	await prefetched(page);
	expect(requested.filter((url) => url.includes('rapidoc'))).toEqual([]);

	await page.getByRole('link', { name: 'API reference' }).first().click();
	// The letters are shortcuts elsewhere.
	await page.locator('rapi-doc').getByRole('textbox').pressSequentially('/v1/txn');
	await page.keyboard.press('Enter');
	await expect(page.getByText('/v1/leases', { exact: true })).toHaveCount(0);
	await page.getByText('/v1/txn', { exact: true }).click();
	await expect(
		page.locator('api-request').getByText('The compares, all of which').first()
	).toBeVisible();
	expect(requested.filter((url) => !url.startsWith(cluster.url))).toEqual([]);
});

test('the API reference asks for no file, since it sends no requests', async ({ page }) => {
	await page.goto('/reference');
	await page.getByText('/v1/kv/{key}', { exact: true }).nth(1).click();
	await expect(page.getByText('The value; may be empty.')).toBeVisible();
	await expect(page.locator('input[type=file]')).toBeHidden();
});

test('the skip link leads past the navigation', async ({ page }) => {
	await page.goto('/');
	await expect(heading(page)).toBeVisible();
	await page.keyboard.press('Tab');
	await expect(page.getByRole('link', { name: 'Skip to content' })).toBeFocused();
	await page.keyboard.press('Enter');
	await expect(page.getByRole('main')).toBeFocused();
});

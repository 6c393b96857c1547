// Logins and tokens, as time passes.

import type { Page } from '@playwright/test';
import { FakeClock } from './clock';
import { editor, enterValue } from './editor';
import { test as base, expect, type Cluster } from './fixtures';
import { countRequests } from './network';
import { addAdministrator, button, SECURED } from './setup';
import { signIn, signInPage, useToken } from './sign-in';

const test = base.extend<{ clock: FakeClock }>({
	// eslint-disable-next-line no-empty-pattern -- Playwright requires a destructured parameter
	clock: async ({}, use) => {
		const clock = new FakeClock();
		await use(clock);
		clock.end();
	},
	clusterOptions: ({ clock }, use) => use({ ...SECURED, env: clock.env })
});

test.beforeEach(async ({ cluster, checks }) => {
	checks.expectStatus(401, /./);
	await addAdministrator(cluster);
});

async function createToken(cluster: Cluster, days: number): Promise<string> {
	const body = { user: 'ada', name: 'ci', expires_in_days: days };
	return (await cluster.json<{ token: string }>('POST', '/v1/tokens', body)).token;
}

async function isValid(cluster: Cluster, token: string): Promise<boolean> {
	const headers = { authorization: `Bearer ${token}` };
	return (await fetch(`${cluster.url}/v1/me`, { headers })).ok;
}

const tokens = (page: Page) => page.getByRole('list', { name: 'Tokens' });

test('an expired login asks for the password, and keeps the draft', async ({
	page,
	cluster,
	clock
}) => {
	await cluster.put('overnight', 'stored');
	await page.goto('/data?key=overnight');
	await signIn(page, 'ada');
	await button(page, 'Edit').click();
	await enterValue(page, 'typed');

	await clock.advance(page, { hours: 13 });
	await expect(signInPage(page)).toBeVisible();
	await signIn(page, 'ada');
	await expect(editor(page)).toHaveText('typed');
	await button(page, 'Save').click();
	await expect.poll(() => cluster.get('overnight')).toBe('typed');
});

test('an unattended page does not prolong its login', async ({ page }) => {
	await page.clock.install();
	await page.goto('/');
	await signIn(page, 'ada');
	await expect(page.getByTestId('health')).toBeVisible();

	await page.clock.fastForward('11:00');
	await page.clock.runFor(5_000);
	const asked = await countRequests(page, 'GET /v1/me');
	await page.clock.runFor(10_000);
	expect(asked.count).toBe(0);

	await page.mouse.move(5, 5);
	await expect.poll(() => asked.count).toBeGreaterThan(0);
});

test('a rotated token is listed for as long as it works', async ({ page, cluster, clock }) => {
	const previous = await createToken(cluster, 30);
	await page.goto('/access');
	await signIn(page, 'ada');
	await button(page, 'Rotate ada/ci').click();
	await button(page, 'Rotate').click();
	const rotated = await page.getByText(/^axon_/).innerText();
	await expect(tokens(page)).toContainText('The previous token is valid until');
	expect(await isValid(cluster, previous)).toBe(true);

	await clock.advance(page, { hours: 1.1 });
	await expect(tokens(page)).not.toContainText('The previous token');
	await expect.poll(() => isValid(cluster, previous)).toBe(false);
	expect(await isValid(cluster, rotated)).toBe(true);
});

test('the warning of a token follows its time, and ends with a rotation', async ({
	page,
	cluster,
	clock
}) => {
	await createToken(cluster, 90);
	await page.goto('/access');
	await useToken(page, SECURED.token);
	await expect(tokens(page)).toContainText('ada/ci');
	const warning = page.getByText('The token ci of ada');
	const settings = page.getByRole('link', { name: 'Settings' });
	await settings.click();
	await expect(page.getByLabel('Name')).toBeVisible();
	await expect(warning).toHaveCount(0);

	await clock.advance(page, { hours: 80 * 24 });
	await expect(warning).toContainText('expires in 9 days');
	await page.getByRole('link', { name: 'Show tokens' }).click();
	await expect(tokens(page)).toContainText('Expires in 9 days');

	await button(page, 'Rotate ada/ci').click();
	await button(page, 'Rotate').click();
	await expect(tokens(page)).not.toContainText('Expires in');
	await settings.click();
	await expect(page.getByLabel('Name')).toBeVisible();
	await expect(warning).toHaveCount(0);

	await clock.advance(page, { hours: 91 * 24 });
	await expect(warning).toContainText('has expired');
});

test('a page that uses a token asks to sign in when that expires', async ({
	page,
	cluster,
	clock
}) => {
	await page.goto('/');
	await useToken(page, await createToken(cluster, 1));
	await expect(page.getByTestId('health')).toBeVisible();

	await clock.advance(page, { hours: 25 });
	await expect(signInPage(page)).toBeVisible();
});

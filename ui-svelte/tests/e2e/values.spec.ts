// The open key: its size on the screen, and how its value is shown and edited.

import type { Page } from '@playwright/test';
import { detail, editor, enterValue } from './editor';
import { expect, test } from './fixtures';
import { PASSWORD, signIn } from './sign-in';

const click = (page: Page, name: string) =>
	detail(page).getByRole('button', { name, exact: true }).click();

test('JSON, YAML and TOML are highlighted, and binary values show their strings', async ({
	page,
	cluster
}) => {
	const values = { json: '{"host":"db"}', yaml: 'host: "db"', toml: 'host = "db"' };
	for (const [extension, value] of Object.entries(values)) {
		await cluster.put(`syntax/a.${extension}`, value);
		await page.goto(`/data?key=syntax/a.${extension}`);
		await expect(detail(page).locator('.cm-line span').last()).toHaveText('"db"');
	}

	await cluster.put('syntax/binary', '\x00\x05nginx\x12\x07default');
	await page.goto('/data?key=syntax/binary');
	await expect(detail(page).locator('.cm-line')).toHaveText(['nginx', 'default']);
});

for (const extension of ['json', 'yaml']) {
	test(`deeply nested ${extension} is shown, edited and compared`, async ({ page, cluster }) => {
		const key = `nested/a.${extension}`;
		const value = '['.repeat(12_000) + ']'.repeat(12_000);
		await cluster.put(key, value);
		await page.goto(`/data?key=${key}`);
		await expect(detail(page).locator('.cm-line')).toContainText(value.slice(0, 20));

		await click(page, 'Edit');
		await editor(page).press('ControlOrMeta+End');
		await page.keyboard.insertText('\n');
		await click(page, 'Save');
		if (extension === 'yaml') {
			await expect(detail(page).getByRole('alert')).toContainText('nested too deeply');
			await click(page, 'Save anyway');
		}
		await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
		expect((await cluster.get(key))?.trimEnd()).toBe(value);

		await cluster.put(key, value.slice(0, -2));
		await detail(page).getByText('History', { exact: true }).click();
		await detail(page).getByLabel('Compare Version 2').check();
		await detail(page).getByLabel('Compare Version 3').check();
		await click(page, 'Compare');
		await expect(page.locator('.cm-changedLine').first()).toBeVisible();
	});
}

test('invalid YAML is saved only after a confirmation', async ({ page, cluster, checks }) => {
	checks.expectStatus(412, /^\/v1\/kv\//);
	const valid = Array.from({ length: 200 }, (_, n) => `key${n}: 1\n`).join('');
	const invalid = `twice: 1\ntwice: 2\n${valid}`;
	await cluster.put('syntax/long', valid);
	await page.goto('/data?key=syntax/long');
	await click(page, 'Edit');
	await enterValue(page, invalid);

	await click(page, 'Save');
	await expect(detail(page).getByRole('alert')).toContainText(/not valid YAML\s*Line 2/);
	await expect(page.locator('.cm-syntax-error')).toBeInViewport();
	expect(await cluster.get('syntax/long')).toBe(valid);

	// Overwriting a conflict asks too.
	await cluster.put('syntax/long', 'theirs: 1');
	await click(page, 'Save anyway');
	await click(page, 'Overwrite version 2');
	await expect(detail(page).getByRole('alert')).toHaveText([/not valid YAML/, /Changed since/]);
	expect(await cluster.get('syntax/long')).toBe('theirs: 1');

	await click(page, 'Save anyway');
	await expect.poll(() => cluster.get('syntax/long')).toBe(invalid);
});

test('a long value keeps its scroll position when it is edited and saved', async ({
	page,
	cluster
}) => {
	await cluster.put('scrolled', Array.from({ length: 200 }, (_, n) => `line ${n}\n`).join(''));
	await page.goto('/data?key=scrolled');
	await page.locator('.cm-scroller').evaluate((element) => element.scrollTo(0, 2_800));
	const viewer = page.getByRole('textbox', { name: 'Stored value' });
	await expect(viewer.getByText('line 150')).toBeInViewport();

	await click(page, 'Edit');
	await expect(editor(page).getByText('line 150')).toBeInViewport();

	await click(page, 'Save');
	await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
	await expect(viewer.getByText('line 150')).toBeInViewport();
});

test('typing never splits a CRLF', async ({ page, cluster }) => {
	for (const { before, keys, after } of [
		{ before: 'a=1\r\nb=2\r\n', keys: 'End 9 Enter c', after: 'a=19\r\nc\r\nb=2\r\n' },
		{ before: 'a=1\r\nb=2\n', keys: 'End 9 ArrowRight c', after: 'a=19\r\ncb=2\n' },
		{ before: 'a=1\r\nb=2\n', keys: 'ArrowDown Backspace', after: 'a=1b=2\n' }
	]) {
		await cluster.put('crlf', before);
		await page.goto('/data?key=crlf');
		await click(page, 'Edit');
		for (const key of keys.split(' ')) await editor(page).press(key);
		await click(page, 'Save');
		await expect(editor(page)).toBeHidden();
		expect(await cluster.get('crlf')).toBe(after);
	}
});

test('the open key gets most of the window, and panes remember their size', async ({
	page,
	cluster
}) => {
	await cluster.put('panes/a', '1');
	await page.goto('/data?key=panes/a');
	const width = async () => (await detail(page).boundingBox())?.width ?? NaN;
	await expect.poll(width).toBeGreaterThan(1440 / 2);

	await page.setViewportSize({ width: 1920, height: 1080 });
	const treeSplitter = page.getByRole('separator', { name: 'Width of the prefix tree' });
	await expect(treeSplitter).toBeVisible();
	const before = await width();
	expect(before).toBeGreaterThan(1920 / 2);

	await treeSplitter.press('ArrowLeft');
	await expect.poll(width).toBe(before + 20);

	await page.getByRole('separator', { name: 'Width of the key list' }).hover();
	await page.mouse.down();
	await page.mouse.move(1_200, 500);
	await page.mouse.up();
	const dragged = await width();
	expect(dragged).toBeLessThan(before - 200);

	await page.reload();
	await expect.poll(width).toBe(dragged);
});

test.describe('with users', () => {
	test.use({ clusterOptions: { nodes: 1, token: 'a-token-of-enough-letters' } });

	test('a key shows when and by whom it was changed', async ({ page, cluster, checks }) => {
		checks.expectStatus(401, /me$/);
		const permissions = [{ allow: 'admin' }, { allow: 'read' }, { allow: 'write' }];
		await cluster.json('PUT', '/v1/roles/editor', { permissions });
		await cluster.json('PUT', '/v1/users/ada', { password: PASSWORD, roles: ['editor'] });
		await cluster.put('authored', '1');
		await page.goto('/data?key=authored');
		await signIn(page, 'ada');

		await click(page, 'Edit');
		await click(page, 'Save');
		await expect(page.getByTestId('last-change')).toContainText(/Changed .+ ago\s+by ada/);
	});
});

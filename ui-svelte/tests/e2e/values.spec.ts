// The open key: its size on the screen, and how its value is shown and edited.

import type { Page } from '@playwright/test';
import { detail, editor, enterValue } from './editor';
import { expect, test } from './fixtures';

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

test('invalid YAML is saved only after a confirmation', async ({ page, cluster }) => {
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

	await click(page, 'Save anyway');
	await expect.poll(() => cluster.get('syntax/long')).toBe(invalid);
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

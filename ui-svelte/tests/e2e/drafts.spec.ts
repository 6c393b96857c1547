// What is saved is what was typed, at the key that was shown, and never from a view of the past.

import { readFileSync } from 'node:fs';
import type { Page } from '@playwright/test';
import { detail, editor, enterValue, row } from './editor';
import { expect, test, until, type Cluster } from './fixtures';
import { dropRequests, holdResponses, loseResponses } from './network';
import { button, chooseFromKeyMenu, revisionOf } from './setup';

async function edit(page: Page, cluster: Cluster, key: string, value: string | Uint8Array) {
	await cluster.put(key, value);
	await page.goto(`/data?key=${key}`);
	await button(page, 'Edit').click();
}

const stored = (cluster: Cluster, key: string, value: string) =>
	until(`${key} is ${value}`, async () => (await cluster.get(key)) === value, 5_000);

test('indented JSON is saved as it was typed @smoke', async ({ page, cluster }) => {
	await edit(page, cluster, 'typed-json', '{}');
	await enterValue(page, '{\n  "a": 1\n}');
	await button(page, 'Save').click();
	await stored(cluster, 'typed-json', '{\n  "a": 1\n}');
});

test('a conflict ends when the name of the new key changes', async ({ page, cluster, checks }) => {
	checks.expectStatus(412, /svc/);
	const success = ['svc/a', 'svc/b'].map((key) => ({ put: { key, value: key } }));
	await cluster.json('POST', '/v1/txn', { compare: [], success });
	await page.goto('/data');
	await button(page, 'New key').click();

	const name = page.getByLabel('Key', { exact: true });
	await name.fill('svc/a');
	await button(page, 'Create key').click();
	await expect(button(page, /^Overwrite/)).toBeVisible();
	await name.fill('svc/b');
	await expect(button(page, /^Overwrite/)).toHaveCount(0);

	await button(page, 'Create key').click();
	await button(page, 'Show diff').click();
	await expect(page.getByRole('textbox', { name: 'Diff' })).toContainText('svc/b');
});

test('text that is typed during a slow save is saved next, or stays @smoke', async ({
	page,
	cluster
}) => {
	await edit(page, cluster, 'slow-save', '');
	const held = await holdResponses(page, 'PUT /v1/kv/');
	await editor(page).pressSequentially('one');
	await page.keyboard.press('ControlOrMeta+s');
	await until('it is sent', () => held.count > 0);
	await page.keyboard.type(' two');
	await page.keyboard.press('ControlOrMeta+s');
	await page.keyboard.type(' three');

	held.release();
	await stored(cluster, 'slow-save', 'one two');
	await expect(page.getByText('Your later changes are not saved yet')).toBeVisible();
	await expect(editor(page)).toHaveText('one two three');
	await button(page, 'Save').click();
	await stored(cluster, 'slow-save', 'one two three');
	await expect(editor(page)).toHaveCount(0);
});

test('text that is typed while a key is created stays in its editor', async ({ page, cluster }) => {
	await page.goto('/data?prefix=slow-new');
	await button(page, 'New key').click();
	const held = await holdResponses(page, 'PUT /v1/kv/');
	await editor(page).pressSequentially('one');
	await page.keyboard.press('ControlOrMeta+s');
	await until('it is sent', () => held.count > 0);
	await page.keyboard.type(' two');

	held.release();
	await expect(editor(detail(page))).toHaveText('one two');
	await enterValue(page, 'one two three');
	await button(page, 'Save').click();
	await stored(cluster, 'slow-new', 'one two three');
});

test('a new key that is opened again is saved as it is then @smoke', async ({ page, cluster }) => {
	await page.goto('/data');
	for (const name of ['reopened/first', 'reopened/second']) {
		await page.keyboard.press('Escape');
		await button(page, 'New key').click();
		await page.getByLabel('Key', { exact: true }).fill(name);
		await enterValue(page, name);
	}
	await button(page, 'Create key').click();
	await stored(cluster, 'reopened/second', 'reopened/second');
	expect(await cluster.get('reopened/first')).toBeNull();
});

for (const [fate, lose] of Object.entries({ dropped: dropRequests, lost: loseResponses })) {
	test(`a time to live that is cleared after a ${fate} save does not apply`, async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectDown();
		checks.expectStatus(412, /cleared/);
		await edit(page, cluster, `cleared-${fate}`, 'old');
		await enterValue(page, 'new');
		await page.getByLabel('Time to live').fill('600');
		const heal = await lose(page, 'PUT /v1/kv/');
		await button(page, 'Save').click();
		await expect(button(page, 'Retry')).toBeVisible();

		heal();
		await page.getByLabel('Time to live').fill('');
		await button(page, 'Retry').click();
		await expect(editor(page)).toHaveCount(0);
		const { items } = await cluster.json<{ items: object[] }>(
			'GET',
			`/v1/kv?prefix=cleared-${fate}`
		);
		expect(items).toMatchObject([{ value: 'new' }]);
		expect(items[0]).not.toHaveProperty('expires_at');
	});
}

test('a new key without an expiry overwrites one that expires', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectStatus(412, /overwritten/);
	await cluster.json('PUT', '/v1/kv/overwritten?ttl=600', 1);
	await page.goto('/data?prefix=overwritten');
	await button(page, 'New key').click();
	await enterValue(page, 'permanent');
	await button(page, 'Create key').click();
	await button(page, /^Overwrite/).click();
	await expect(detail(page)).toContainText('permanent');
	await expect(page.getByTestId('deadline')).toHaveCount(0);
});

test('closing the tab asks first if a draft is unsaved', async ({ page, cluster }) => {
	await edit(page, cluster, 'closed', '');
	await enterValue(page, 'typed');
	const asked = page.waitForEvent('dialog');
	await page.close({ runBeforeUnload: true });
	await (await asked).dismiss();
	await expect(editor(page)).toHaveText('typed');
});

test('a retry saves the text as it is then', async ({ page, cluster, checks }) => {
	checks.expectDown();
	checks.expectStatus(412, /retried/);
	await edit(page, cluster, 'retried', '');
	const heal = await loseResponses(page, 'PUT /v1/kv/');
	await enterValue(page, 'one');
	await button(page, 'Save').click();
	await expect(button(page, 'Retry')).toBeVisible();

	heal();
	await enterValue(page, 'one two');
	await button(page, 'Retry').click();
	await stored(cluster, 'retried', 'one two');
});

test('a reload keeps the file and the time to live of a draft', async ({ page, cluster }) => {
	await edit(page, cluster, 'reloaded', Uint8Array.of(0xff, 0));
	await page.getByText('File', { exact: true }).click();
	const file = { name: 'new.txt', mimeType: '', buffer: Buffer.from('from the file') };
	await page.getByLabel('File for the value').setInputFiles(file);
	await page.getByLabel('Time to live').fill('600');
	await expect(detail(page)).toContainText('new.txt');

	await page.reload();
	await button(page, 'Save').click();
	await stored(cluster, 'reloaded', 'from the file');
	await expect(page.getByTestId('deadline')).toContainText('Expires in');
});

test('a key that expires during an edit is not recreated as a permanent one', async ({
	page,
	cluster,
	checks
}) => {
	for (const status of [404, 412]) checks.expectStatus(status, /expired-edit/);
	await cluster.json('PUT', '/v1/kv/expired-edit?ttl=600', 1);
	await page.goto('/data?key=expired-edit');
	await button(page, 'Edit').click();
	await enterValue(page, '2');
	await cluster.json('DELETE', '/v1/kv/expired-edit');

	await page.reload();
	await button(page, 'Save').click();
	await expect(button(page, 'Recreate key')).toBeDisabled();
});

test('a new key outlasts a click beside its dialog, Escape and a reload', async ({ page }) => {
	await page.goto('/data');
	await button(page, 'New key').click();
	const name = page.getByLabel('Key', { exact: true });
	await name.fill('kept');
	await enterValue(page, 'typed');
	await page.mouse.click(5, 5);
	await expect(name).toBeVisible();

	await page.keyboard.press('Escape');
	await page.reload();
	await button(page, 'New key').click();
	await expect(name).toHaveValue('kept');
	await expect(editor(page)).toHaveText('typed');

	await button(page, 'Cancel').click();
	await button(page, 'New key').click();
	await expect(name).toHaveValue('');
});

test.describe('on a cluster of its own', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('edits of the settings outlast a reload and a slow save', async ({ page, cluster }) => {
		await page.goto('/settings');
		await page.getByLabel('History size').fill('1.5 GB');
		await page.reload();
		await expect(page.getByLabel('History size')).toHaveValue('1.5 GB');

		const held = await holdResponses(page, 'PATCH /v1/settings');
		await button(page, 'Save').click();
		await until('it is sent', () => held.count > 0);
		await page.getByLabel('Name').fill('typed later');
		held.release();
		await expect(page.getByText('Settings saved')).toBeVisible();
		await expect(page.getByLabel('Name')).toHaveValue('typed later');
		await expect(page.getByLabel('History size')).toHaveValue('1.5 GB');
		expect(await cluster.json('GET', '/v1/settings')).toMatchObject({
			name: '',
			history_bytes: 1.5e9
		});
	});

	test('an edit whose response was lost does not revert a later change', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectDown();
		await page.goto('/settings');
		await page.getByLabel('Name').fill('ours');
		await loseResponses(page, 'PATCH /v1/settings');
		await button(page, 'Save').click();
		await expect(page.getByText('may have been saved')).toBeVisible();
		await expect(button(page, 'Discard changes')).toHaveCount(0);

		await cluster.json('PATCH', '/v1/settings', { name: 'theirs' });
		await expect(page.getByLabel('Name')).toHaveValue('theirs');
	});

	test('a name of spaces is refused', async ({ page, checks }) => {
		checks.expectStatus(400, /settings/);
		await page.goto('/settings');
		await page.getByLabel('Name').fill('   ');
		await button(page, 'Save').click();
		await expect(page.getByLabel('Name')).toHaveAccessibleDescription(/spaces only/);
	});

	test('a role gets the permissions that were meant', async ({ page, cluster }) => {
		await page.goto('/access');
		await button(page, 'Add role').click();
		await page.getByLabel('Permissions').fill('read, write shop/');
		await expect(page.getByRole('dialog')).toContainText('"read" names no keys');
		await page.getByLabel('Permissions').fill('read shop/*, write shop/ ');
		await button(page, 'Save').click();
		await expect(page.getByRole('dialog')).toHaveCount(0);

		const permissions = ['read', 'write'].map((allow) => ({ allow, prefix: 'shop/' }));
		expect(await cluster.json('GET', '/v1/roles')).toMatchObject({ roles: [{ permissions }] });
	});
});

test.describe('in the past', () => {
	test('an export has the keys on the screen', async ({ page, cluster }) => {
		await cluster.put('exported/gone', 'then');
		const revision = await revisionOf(cluster);
		await cluster.json('DELETE', '/v1/kv/exported/gone');
		await cluster.put('exported/later', 'now');

		await page.goto(`/data?prefix=exported/&at=${revision}`);
		await chooseFromKeyMenu(page, /^Export/);
		const download = page.waitForEvent('download');
		await button(page, 'Export').click();
		const lines = readFileSync(await (await download).path(), 'utf8')
			.trimEnd()
			.split('\n');
		expect(lines.map((line) => JSON.parse(line).key)).toEqual(['exported/gone']);
	});

	test('the present keys are not shown while those of the past load', async ({ page, cluster }) => {
		await cluster.put('loading/then', '');
		const revision = await revisionOf(cluster);
		await cluster.put('loading/now', '');
		await page.goto(`/data?prefix=loading/&at=${revision}`);
		await button(page, 'Back to latest').click();
		await expect(row(page, 'loading/now')).toBeVisible();

		const held = await holdResponses(page, 'GET /v1/kv?');
		await page.goBack();
		await until('they are requested', () => held.count > 0);
		await expect(button(page, 'Back to latest')).toBeVisible();

		// Waiting for this would also accept a request that has timed out.
		expect(await row(page, 'loading/now').count()).toBe(0);
	});

	test('an open editor is put aside, and nothing can be written', async ({ page, cluster }) => {
		await edit(page, cluster, 'travelled', 'stored');
		await enterValue(page, 'typed');
		await page.goto(`/data?key=travelled&at=${await revisionOf(cluster)}`);
		await expect(detail(page)).toContainText('Your unsaved edit is kept');
		await expect(editor(page)).toHaveCount(0);
		for (const name of ['Edit', 'Delete', 'Import', 'New key']) {
			await expect(button(page, name)).toBeDisabled();
		}

		await button(page, 'Back to latest').click();
		await expect(editor(page)).toHaveText('typed');
	});

	test('a dialog that is open when Back leads there cannot write', async ({ page, cluster }) => {
		await cluster.put('back', 'stored');
		await page.goto(`/data?key=back&at=${await revisionOf(cluster)}`);
		await button(page, 'Back to latest').click();
		await button(page, 'Delete').click();
		await expect(button(page, 'Delete key')).toBeEnabled();
		await page.goBack();
		await expect(button(page, 'Delete key')).toBeDisabled();
	});
});

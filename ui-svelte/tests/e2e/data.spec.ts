// The data page: editing, conflicts, browsing, bulk deletes, import and export.

import { readFileSync } from 'node:fs';
import type { Page } from '@playwright/test';
import { detail, editor, enterValue, row } from './editor';
import { expect, test, until, type Cluster } from './fixtures';

const where = (page: Page) => page.getByTestId('where');

/** Writes many keys in batches. */
async function fill(cluster: Cluster, prefix: string, from: number, to: number): Promise<void> {
	const batch = 128;
	const starts = Array.from({ length: Math.ceil((to - from) / batch) }, (_, n) => from + n * batch);
	const write = async () => {
		for (let start = starts.pop(); start !== undefined; start = starts.pop()) {
			const numbers = Array.from({ length: Math.min(batch, to - start) }, (_, n) => start + n);
			const success = numbers.map((n) => ({
				put: { key: prefix + String(n).padStart(7, '0'), value: `{"n":${n}}` }
			}));
			await cluster.json('POST', '/v1/txn', { success });
		}
	};
	await Promise.all([write(), write(), write(), write()]);
}

async function countOf(cluster: Cluster, prefix: string): Promise<number> {
	const path = `/v1/kv?count_only=true&prefix=${encodeURIComponent(prefix)}`;
	return (await cluster.json<{ count: number }>('GET', path)).count;
}

async function newKey(page: Page, key: string, value: string): Promise<void> {
	await page.getByRole('button', { name: 'New key' }).first().click();
	const dialog = page.getByRole('dialog', { name: 'New key' });
	await dialog.getByLabel('Key', { exact: true }).fill(key);
	await enterValue(dialog, value);
	await dialog.getByRole('button', { name: 'Create key' }).click();
}

test('a key is created, viewed, edited, deleted and restored @smoke', async ({ page, cluster }) => {
	await page.goto('/data?prefix=crud%2F');
	await expect(page.getByText('No keys under crud/')).toBeVisible();
	await newKey(page, 'crud/a', '{"n":1,"big":12345678901234567890}');
	await expect(row(page, 'crud/a')).toBeVisible();
	await expect(detail(page)).toContainText('12345678901234567890');
	const follower = await cluster.follower();
	await until('another node has it', async () => (await cluster.get('crud/a', follower)) !== null);

	await detail(page).getByRole('button', { name: 'Edit' }).click();
	await enterValue(page, '{"n":2}');
	await detail(page).getByRole('button', { name: 'Save' }).click();
	await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
	expect(await cluster.get('crud/a')).toBe('{"n":2}');

	await detail(page).getByText('History', { exact: true }).click();
	await detail(page)
		.getByRole('button', { name: /Version 1/ })
		.click();
	await expect(detail(page)).toContainText('12345678901234567890');

	await detail(page).getByRole('button', { name: 'Delete' }).click();
	const dialog = page.getByRole('dialog', { name: 'Delete this key?' });
	await expect(dialog).toContainText('crud/a');
	await expect(dialog).toContainText('version 2');
	await dialog.getByRole('button', { name: 'Delete key' }).click();
	await expect(page.getByText('No keys under crud/')).toBeVisible();
	expect(await cluster.get('crud/a')).toBeNull();

	await page.getByRole('button', { name: 'Undo' }).click();
	await expect(row(page, 'crud/a')).toBeVisible();
	expect(await cluster.get('crud/a')).toBe('{"n":2}');
});

test('an undo does not overwrite a newer value', async ({ page, cluster }) => {
	await cluster.put('newer/a', 'old');
	await page.goto('/data?prefix=newer%2F&key=newer%2Fa');
	await detail(page).getByRole('button', { name: 'Delete' }).click();
	await page.getByRole('dialog').getByRole('button', { name: 'Delete key' }).click();
	await until('it is gone', async () => (await cluster.get('newer/a')) === null);
	await cluster.put('newer/a', 'new');
	await page.getByRole('button', { name: 'Undo' }).click();
	await expect(page.getByText('Skipped: changed again later')).toBeVisible();
	expect(await cluster.get('newer/a')).toBe('new');
});

test('the undo of a key leaves longer keys alone', async ({ page, cluster }) => {
	await cluster.put('alone/1', 'old');
	await cluster.put('alone/10', 'old');
	const { revision } = await cluster.json<{ revision: number }>('GET', '/v1/revision');
	await cluster.json('DELETE', '/v1/kv?prefix=alone/');

	await page.goto(`/data?prefix=alone%2F&at=${revision}`);
	await page.getByRole('button', { name: 'Changes since' }).click();
	const changed = page.getByRole('list', { name: 'Changed keys' });
	await changed.getByRole('button', { name: 'Undo' }).first().click();
	await page.getByRole('button', { name: 'Restore 1 key' }).click();

	await until('it is back', async () => (await cluster.get('alone/1')) === 'old');
	expect(await cluster.get('alone/10')).toBeNull();
});

test.describe('a conflict', () => {
	test.beforeEach(async ({ checks }) => checks.expectStatus(412, /^\/v1\/kv\//));

	test('is shown with its difference, and can be overwritten @smoke', async ({ page, cluster }) => {
		await cluster.put('conflict/a', 'one\ntwo\n');
		await page.goto('/data?key=conflict%2Fa');
		await detail(page).getByRole('button', { name: 'Edit' }).click();
		await enterValue(page, 'one\nmine\n');
		await cluster.put('conflict/a', 'one\ntheirs\n');
		await expect(detail(page).getByText('Changed since you opened it')).toBeVisible();
		/** Both sides are compared with the value that was opened. */
		const showDiff = async () => {
			await detail(page).getByRole('button', { name: 'Show diff' }).click();
			await expect(page.getByRole('region', { name: 'Your changes' })).toContainText(/two\s*mine/);
			await expect(page.getByRole('region', { name: 'Their changes' })).toContainText(
				/two\s*theirs/
			);
		};
		await showDiff();
		await page.keyboard.press('Escape');
		await detail(page).getByRole('button', { name: 'Save' }).click();
		await expect(detail(page).getByRole('alert')).toContainText('Not saved');
		expect(await cluster.get('conflict/a')).toBe('one\ntheirs\n');

		await showDiff();
		const dialog = page.getByRole('dialog', { name: 'Compare with the stored value' });
		await dialog.getByRole('button', { name: 'Overwrite version 2' }).click();
		await expect(detail(page).locator('dl')).toContainText(/Version\s*3/);
		expect(await cluster.get('conflict/a')).toBe('one\nmine\n');
	});

	test('can be resolved by discarding the changes', async ({ page, cluster }) => {
		await cluster.put('conflict/b', 'before');
		await page.goto('/data?key=conflict%2Fb');
		await detail(page).getByRole('button', { name: 'Edit' }).click();
		await enterValue(page, 'mine');
		await cluster.put('conflict/b', 'theirs');
		await detail(page).getByRole('button', { name: 'Save' }).click();
		await expect(detail(page).getByRole('alert')).toContainText('Not saved');
		await expect(editor(page)).toHaveText('mine');
		await detail(page).getByRole('button', { name: 'Discard my changes and reload' }).click();
		await expect(detail(page)).toContainText('theirs');
		expect(await cluster.get('conflict/b')).toBe('theirs');
	});

	test('a new key does not overwrite an existing one', async ({ page, cluster }) => {
		await cluster.put('conflict/c', 'there');
		await page.goto('/data?prefix=conflict%2F');
		await newKey(page, 'conflict/c', 'mine');
		const dialog = page.getByRole('dialog', { name: 'New key' });
		await expect(dialog.getByRole('alert')).toContainText('already exists');
		expect(await cluster.get('conflict/c')).toBe('there');
	});
});

test('all bytes are shown and preserved', async ({ page, cluster }) => {
	const bytes = Uint8Array.from({ length: 256 }, (_, n) => n);
	const large = new Uint8Array(1_000_000).map((_, n) => (n * 31) % 251);
	const path = (key: string) => `/v1/kv/${key}`;
	const read = async (key: string) =>
		new Uint8Array(await (await cluster.send('GET', path(key))).arrayBuffer());
	await cluster.send('PUT', path('bytes%2F%FF%00'), bytes);
	await cluster.send('PUT', path('bytes%2Fempty'), new Uint8Array());
	await cluster.send('PUT', path('bytes%2Flarge'), large);
	await cluster.put('bytes/🦀', '🦀\r\nsecond line');
	await cluster.put('bytes/../up', 'up');
	await cluster.put('bytes/<script>alert(1)</script>', '<img src=x onerror=alert(1)>');
	const put = { key: '..', value: 'dots' };
	await cluster.json('POST', '/v1/txn', { success: [{ put }] });
	page.on('dialog', (dialog) => {
		throw new Error(`a script was executed: ${dialog.message()}`);
	});

	await page.goto('/data?key=bytes%2F%FF%00');
	await expect(detail(page).getByRole('heading')).toHaveText('bytes/\\xff\\x00');
	await expect(detail(page)).toContainText('f8 f9 fa fb fc fd fe ff');
	// Saving without a change preserves the bytes.
	await detail(page).getByRole('button', { name: 'Edit' }).click();
	await expect(page.getByRole('textbox', { name: /hexadecimal/ })).toBeVisible();
	await detail(page).getByRole('button', { name: 'Save' }).click();
	await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
	expect(await read('bytes%2F%FF%00')).toEqual(bytes);

	await page.goto('/data?key=bytes%2Fempty');
	await expect(detail(page)).toContainText('The value is empty');

	await page.goto('/data?key=bytes%2Flarge');
	await expect(detail(page)).toContainText('Showing the first 262 KB of 1.0 MB');
	const download = page.waitForEvent('download');
	await detail(page).getByRole('button', { name: 'Download value' }).click();
	const file = await (await download).path();
	expect(new Uint8Array(readFileSync(file))).toEqual(large);

	await page.goto(`/data?key=${encodeURIComponent('bytes/🦀')}`);
	await expect(detail(page)).toContainText('second line');
	await detail(page).getByRole('button', { name: 'Edit' }).click();
	await expect(editor(page)).toContainText('second line');
	await detail(page).getByRole('button', { name: 'Save' }).click();
	await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
	expect(await cluster.get('bytes/🦀')).toBe('🦀\r\nsecond line');

	await page.goto('/data?prefix=bytes%2F');
	await row(page, 'bytes/../up').click();
	await expect(detail(page).getByRole('heading')).toHaveText('bytes/../up');
	await row(page, 'bytes/<script>alert(1)</script>').click();
	await expect(detail(page)).toContainText('<img src=x onerror=alert(1)>');

	await page.goto('/data?key=..');
	await expect(detail(page)).toContainText('dots');
	await detail(page).getByRole('button', { name: 'Edit' }).click();
	await enterValue(page, 'more dots');
	await detail(page).getByRole('button', { name: 'Save' }).click();
	await expect(detail(page)).toContainText('more dots');
});

async function browse(page: Page, prefix: string, keys: number, grouped: string): Promise<void> {
	const name = (n: number) => prefix + String(n).padStart(7, '0');
	await page.goto(`/data?prefix=${encodeURIComponent(prefix)}`);
	await expect(row(page, name(0))).toBeVisible();
	await expect(where(page)).toContainText(`of ${grouped}`, { timeout: 30_000 });
	await expect(where(page)).toContainText('Rows 1–');

	// Scroll beyond the number of rows that are kept.
	const list = page.getByRole('list', { name: 'Keys', exact: true });
	await until('rows beyond the kept ones are loaded', async () => {
		await list.evaluate((element) => element.scrollTo(0, element.scrollHeight));
		const first = await page.locator('[data-key]').first().getAttribute('data-key');
		return first !== null && first >= name(2_400);
	});
	await expect(where(page)).toContainText('Rows 2,');
	expect(await page.locator('[data-key]').count()).toBeLessThan(80);
	const [first, last] = [
		await page.locator('[data-key]').first().getAttribute('data-key'),
		await page.locator('[data-key]').last().getAttribute('data-key')
	];
	expect(first !== null && last !== null && first < last).toBe(true);

	await page.getByRole('button', { name: 'Go to the last key' }).click();
	await expect(row(page, name(keys - 1))).toBeVisible();
	await expect(where(page)).toContainText(`–${grouped} of ${grouped}`);

	await page.getByRole('button', { name: 'Key list actions' }).click();
	await page.getByRole('menuitem', { name: 'Go to key' }).click();
	const half = Math.floor(keys / 2);
	await page.getByRole('dialog').getByLabel('Key', { exact: true }).fill(name(half));
	await page.getByRole('button', { name: 'Go', exact: true }).click();
	await expect(row(page, name(half))).toBeVisible();
	await expect(where(page)).toContainText('Rows near');
	await expect(where(page)).toContainText(`of ${grouped}`);
	// The keys before it are loaded as well.
	await page.keyboard.press('ArrowUp');
	await expect(row(page, name(half - 1))).toBeVisible();

	const search = page.getByRole('searchbox', { name: 'Prefix or exact key' });
	await search.fill(name(keys - 1).slice(0, -2));
	await expect(where(page)).toContainText('of 100');
	await search.fill(name(half));
	await search.press('Enter');
	await expect(detail(page).getByRole('heading')).toHaveText(name(half));
	expect(await page.locator('[data-key]').count()).toBeLessThan(80);
}

test('many keys are browsed, jumped in and searched', async ({ page, cluster }) => {
	test.setTimeout(120_000);
	await fill(cluster, 'browse/', 0, 20_000);
	await browse(page, 'browse/', 20_000, '20,000');
});

test.describe('@deep', () => {
	test.use({ clusterOptions: { own: true } });
	test('a million keys are browsed and searched', async ({ page, cluster }) => {
		test.setTimeout(1_200_000);
		await fill(cluster, 'million/', 0, 1_000_000);
		// Only the count reads all keys, and the first rows do not wait for it.
		await page.route(/count_only/, () => {});
		const firstPage = page.waitForRequest(/prefix=million%2F&limit=200&/);
		await page.goto('/data?prefix=million%2F');
		await firstPage;
		await expect(row(page, 'million/0000000')).toBeVisible();
		await page.goto('about:blank');
		await page.unroute(/count_only/);
		await browse(page, 'million/', 1_000_000, '1,000,000');

		await page.goto('/data?prefix=million%2F&find=0999999');
		await expect(page.getByTestId('found')).toHaveText('1 match in 1,000,000 keys', {
			timeout: 120_000
		});
	});
});

// Many long keys are too much for one revision.
for (const { how, prefix, result } of [
	{ how: 'atomically', prefix: 'doomed/', result: /Deleted 10,000 keys at revision \d/ },
	{ how: 'in batches', prefix: 'doomed/'.padEnd(1_000, 'x'), result: 'Deleted 10,000 keys.' }
]) {
	test(`all keys with a prefix are deleted ${how}, and no others`, async ({
		page,
		cluster,
		checks
	}) => {
		test.setTimeout(120_000);
		checks.expectStatus(413, /^\/v1\/kv$/);
		await fill(cluster, prefix, 0, 10_000);
		await fill(cluster, 'doomed-other/', 0, 300);
		await cluster.put('doomed0', 'after');
		await page.goto('/data?prefix=doomed%2F');
		await page.getByRole('button', { name: 'Key list actions' }).click();
		await page.getByRole('menuitem', { name: /Delete all/ }).click();
		const dialog = page.getByRole('dialog');
		await expect(dialog).toContainText('10,000 keys will be deleted');
		const remove = dialog.getByRole('button', { name: 'Delete keys' });
		await expect(remove).toHaveAttribute('aria-disabled', 'true');
		await dialog.getByLabel('Type doomed/ to confirm').fill('doomed/');
		await remove.click();
		await expect(dialog.getByRole('progressbar')).toBeVisible();
		await expect(dialog.getByText(result)).toBeVisible({ timeout: 60_000 });
		await dialog.getByRole('button', { name: 'Close' }).last().click();
		await expect(page.getByText('No keys under doomed/')).toBeVisible();
		expect(await countOf(cluster, 'doomed/')).toBe(0);
		expect(await countOf(cluster, 'doomed-other/')).toBe(300);
		expect(await cluster.get('doomed0')).toBe('after');
	});
}

test('a delete in batches spares locks and newly created keys', async ({
	page,
	cluster,
	checks
}) => {
	test.setTimeout(120_000);
	checks.expectStatus(413, /^\/v1\/kv$/);
	const prefix = 'spared/'.padEnd(2_000, 'x');
	await fill(cluster, prefix, 0, 5_000);
	const { items } = await cluster.json<{ items: { key: string }[] }>(
		'GET',
		'/v1/kv?prefix=spared/&limit=2'
	);
	const between = `${items[0]?.key}-new`;
	const { lease } = await cluster.json<{ lease: string }>('POST', '/v1/locks/spared%2Fjob', {
		ttl: 600
	});

	await page.goto('/data?prefix=spared%2F');
	await page.getByRole('button', { name: 'Key list actions' }).click();
	await page.getByRole('menuitem', { name: /Delete all/ }).click();
	const dialog = page.getByRole('dialog');
	await dialog.getByLabel('Type spared/ to confirm').fill('spared/');
	await expect(dialog).toContainText('5,000 keys will be deleted');
	await cluster.put(between, 'new');
	await dialog.getByRole('button', { name: 'Delete keys' }).click();

	await expect(dialog.getByText('Deleted 5,000 keys.')).toBeVisible({ timeout: 60_000 });
	expect(await cluster.get(between)).toBe('new');
	expect(await cluster.get(`spared/job/${lease}`)).not.toBeNull();
	await cluster.json('DELETE', `/v1/leases/${lease}`);
});

test('keys are exported and imported, and an invalid line is reported', async ({
	page,
	cluster,
	checks
}) => {
	await fill(cluster, 'lines/', 0, 500);
	await cluster.send('PUT', '/v1/kv/lines%2F%FF', Uint8Array.of(0, 255));
	// The key of this lock is not exported.
	const { lease } = await cluster.json<{ lease: string }>('POST', '/v1/locks/lines%2Fjob', {
		ttl: 600
	});
	await page.goto('/data?prefix=lines%2F');
	await page.getByRole('button', { name: 'Key list actions' }).click();
	await page.getByRole('menuitem', { name: 'Export' }).click();
	const exporting = page.getByRole('dialog', { name: 'Export keys' });
	const download = page.waitForEvent('download');
	await exporting.getByRole('button', { name: 'Export' }).click();
	const text = readFileSync(await (await download).path(), 'utf8');
	await expect(exporting.getByText('Exported 501 keys')).toBeVisible();
	expect(text.trimEnd().split('\n')).toHaveLength(501);
	await exporting.getByRole('button', { name: 'Close' }).last().click();

	await cluster.json('DELETE', `/v1/leases/${lease}`);
	await cluster.json('DELETE', '/v1/kv?prefix=lines/');
	await page.getByRole('button', { name: 'Import' }).click();
	const importing = page.getByRole('dialog', { name: 'Import keys' });
	const choose = (lines: string) =>
		importing.getByLabel('File to import').setInputFiles({
			name: 'lines.jsonl',
			mimeType: 'application/x-ndjson',
			buffer: Buffer.from(lines)
		});
	checks.expectStatus(400, /^\/v1\/import$/);
	await choose(`${text}${text}{"value":"no key"}\n`);
	await expect(importing.getByRole('alert')).toContainText('Line 1003: missing field `key`');
	await expect(importing.getByRole('button', { name: 'Import', exact: true })).toBeDisabled();
	expect(await countOf(cluster, 'lines/')).toBe(0);

	// Blank lines spread the keys over two requests.
	await choose('\n'.repeat(100) + text);
	await importing.getByRole('button', { name: 'Import 501 keys' }).click();
	await expect(importing.getByText('Imported 501 keys.')).toBeVisible();
	await expect(importing.getByRole('progressbar')).toHaveCSS('appearance', 'none');
	await importing.getByRole('button', { name: 'Close' }).last().click();
	expect(await countOf(cluster, 'lines/')).toBe(501);
	const binary = await cluster.send('GET', '/v1/kv/lines%2F%FF');
	expect(new Uint8Array(await binary.arrayBuffer())).toEqual(Uint8Array.of(0, 255));
	await expect(where(page)).toContainText('of 501');
});

test('a value that is too large is rejected with the limit, and stays in the editor', async ({
	page,
	checks
}) => {
	checks.expectStatus(413, /^\/v1\/kv\//);
	await page.goto('/data?prefix=large%2F');
	await page.getByRole('button', { name: 'New key' }).first().click();
	const dialog = page.getByRole('dialog', { name: 'New key' });
	await dialog.getByLabel('Key', { exact: true }).fill('large/a');
	await dialog.getByText('File', { exact: true }).click();
	await dialog.getByLabel('File for the value').setInputFiles({
		name: 'large.bin',
		mimeType: 'application/octet-stream',
		buffer: Buffer.alloc(1_572_865)
	});
	await dialog.getByRole('button', { name: 'Create key' }).click();
	await expect(dialog.getByRole('alert')).toContainText('limit of 1,572,864 bytes');
	await expect(dialog).toContainText('large.bin');
});

test('a key is edited with the keyboard only', async ({ page, cluster }) => {
	for (const n of [1, 2, 3]) await cluster.put(`keyboard/${n}`, `value ${n}`);
	await page.goto('/data');
	await expect(page.getByRole('heading', { level: 1 })).toBeVisible();
	await page.keyboard.press('/');
	await page.keyboard.type('keyboard/');
	await expect(where(page)).toContainText('of 3');
	await page.keyboard.press('ArrowDown');
	await page.keyboard.press('j');
	await page.keyboard.press('Enter');
	await expect(detail(page).getByRole('heading')).toHaveText('keyboard/2');
	await page.keyboard.press('e');
	await expect(editor(page)).toBeFocused();
	await page.keyboard.press('Control+A');
	await page.keyboard.type('by keyboard');
	await page.keyboard.press('Control+s');
	await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
	expect(await cluster.get('keyboard/2')).toBe('by keyboard');
	await page.keyboard.press('Escape');
	await expect(detail(page)).toBeHidden();
});

test.describe('without a quorum', () => {
	test.use({ clusterOptions: { own: true } });
	test('edited text is kept, and local reads are marked', async ({ page, cluster, checks }) => {
		test.setTimeout(120_000);
		checks.expectStatus(503, /^\/v1\//);
		checks.expectStatus(504, /^\/v1\//);
		await cluster.put('no-quorum/a', 'before');
		await page.goto('/data?key=no-quorum%2Fa');
		await detail(page).getByRole('button', { name: 'Edit' }).click();
		await enterValue(page, 'typed before');
		const leader = await cluster.leader();
		const others = (await cluster.nodes()).map((node) => node.id).filter((id) => id !== leader);
		for (const name of others) await cluster.act(name, 'stop');

		const save = detail(page).getByRole('button', { name: 'Save' });
		await expect(save).toHaveAttribute('aria-disabled', 'true', { timeout: 20_000 });
		// The banner does not push the buttons out of sight.
		await expect(page.getByRole('alert').filter({ hasText: 'Quorum lost' })).toBeVisible();
		await expect(save).toBeInViewport({ ratio: 1 });
		await expect(detail(page).getByRole('button', { name: 'Cancel' })).toBeInViewport({ ratio: 1 });
		await expect(page).toHaveTitle(/^No quorum/);
		await expect(editor(page)).toHaveText('typed before');
		await page.getByRole('radio', { name: 'Local' }).check();
		await expect(page.getByText(`local read from ${leader}, applied index`)).toBeVisible();
		await expect(row(page, 'no-quorum/a')).toBeVisible();
		await expect(editor(page)).toHaveText('typed before');

		for (const name of others) await cluster.act(name, 'start');
		await expect(save).not.toHaveAttribute('aria-disabled', 'true', { timeout: 30_000 });
		await save.click();
		await until('it is saved', async () => (await cluster.get('no-quorum/a')) === 'typed before');
	});
});

test('@phone a key is found, read and edited on a phone @smoke', async ({ page, cluster }) => {
	await cluster.put('phone/a', '{"n":1}');
	await page.goto('/data?prefix=phone%2F');
	await row(page, 'phone/a').click();
	const sheet = page.getByRole('dialog', { name: 'phone/a' });
	await expect(sheet).toContainText('"n"');
	await sheet.getByRole('button', { name: 'Edit' }).click();
	await enterValue(sheet, '{"n":2}');
	await sheet.getByRole('button', { name: 'Save' }).click();
	await expect(sheet.locator('dl')).toContainText(/Version\s*2/);
	await sheet.getByRole('button', { name: 'Close' }).first().click();
	await expect(row(page, 'phone/a')).toBeVisible();
	const sideways = await page.evaluate(
		() => document.documentElement.scrollWidth > document.documentElement.clientWidth
	);
	expect(sideways).toBe(false);
});

test('rows stay in place when they are selected and when other keys change', async ({
	page,
	cluster
}) => {
	await fill(cluster, 'still/', 0, 100);
	await page.goto('/data?prefix=still%2F');
	const list = page.getByRole('list', { name: 'Keys', exact: true });
	await expect(where(page)).toContainText('of 100');
	await list.evaluate((element) => element.scrollTo(0, 1_000));
	const watched = row(page, 'still/0000035');
	await watched.click();
	await expect(detail(page)).toBeVisible();
	const before = await watched.boundingBox();

	await watched.getByRole('checkbox').check();
	await cluster.put('still/0', 'sorts first');
	const refresh = page.getByRole('button', { name: 'a newer revision is available' });
	await expect(refresh).toBeVisible();
	expect(await watched.boundingBox()).toEqual(before);

	await refresh.click();
	await expect(where(page)).toContainText(/Rows 27–\d+\s+of 101/);
	expect(await watched.boundingBox()).toEqual(before);
	await expect(list.locator('.virtual-active')).toContainText('0000035');
});

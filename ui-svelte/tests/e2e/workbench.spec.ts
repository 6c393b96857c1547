// Working with data: editing JSON, versions, the past, and searching.

import type { Locator, Page, Request } from '@playwright/test';
import { detail, editor, enterValue, row } from './editor';
import { expect, test, until, type Cluster } from './fixtures';
import { prefetched } from './prefetch';
import { chooseFromKeyMenu } from './setup';

const isSearch = (request: Request) => request.headers().accept === 'application/x-ndjson';

test('JSON can be indented and minified, and invalid JSON is saved only after a confirmation', async ({
	page,
	cluster
}) => {
	await cluster.put('json/a', '{"max":5,"big":12345678901234567890}');
	await page.goto('/data?key=json%2Fa');
	await detail(page).getByRole('button', { name: 'Edit' }).click();
	await expect(editor(page).locator('.cm-line')).toHaveCount(1);
	await enterValue(page, '{\n  "max": 6,\n}');
	await expect(detail(page)).toContainText('Line 3: Expected a property name in double quotes.');
	await detail(page).getByRole('button', { name: 'Save' }).click();
	await expect(detail(page).getByRole('alert')).toContainText('this is not valid JSON');
	expect(await cluster.get('json/a')).toContain('"max":5');
	await enterValue(page, '{"max": 6, "big":12345678901234567890}');
	await detail(page).getByRole('button', { name: 'Format' }).click();
	await expect(editor(page).locator('.cm-line')).toHaveCount(4);
	await detail(page).getByRole('button', { name: 'Minify' }).click();
	await detail(page).getByRole('button', { name: 'Save' }).click();
	await expect(detail(page).locator('dl')).toContainText(/Version\s*2/);
	expect(await cluster.get('json/a')).toBe('{"max":6,"big":12345678901234567890}');
});

test('a draft survives a reload, and an untouched prefix is not a key', async ({
	page,
	cluster
}) => {
	await cluster.put('draft/a', 'before');
	await page.goto('/data?prefix=draft%2F&key=draft%2Fa');
	await detail(page).getByRole('button', { name: 'Edit' }).click();
	await enterValue(page, 'typed before the reload');
	await page.reload();
	await expect(editor(page)).toHaveText('typed before the reload');
	await expect(detail(page)).toContainText('Unsaved draft restored');
	await detail(page).getByRole('button', { name: 'Cancel' }).click();
	await expect(detail(page)).toContainText('before');

	await page.getByRole('button', { name: 'New key' }).click();
	const dialog = page.getByRole('dialog', { name: 'New key' });
	await expect(dialog.getByLabel('Key', { exact: true })).toHaveValue('draft/');
	const create = dialog.getByRole('button', { name: 'Create key' });
	await expect(create).toHaveAttribute('aria-disabled', 'true');
	await create.hover();
	await expect(page.getByRole('tooltip')).toContainText('Add a name after draft/');
});

test('versions are compared side by side and restored, with an undo @smoke', async ({
	page,
	cluster
}) => {
	for (const n of [1, 2, 3]) await cluster.put('versions/a', `{"n":${n}}`);
	await page.goto('/data?key=versions%2Fa');
	await detail(page).getByText('History', { exact: true }).click();
	await expect(page).toHaveURL(/view=history/);
	await page.reload();
	await detail(page).getByRole('checkbox', { name: 'Compare version 1' }).check();
	await detail(page).getByRole('checkbox', { name: 'Compare version 3' }).check();
	await expect(detail(page).getByRole('listitem').first()).toContainText(/\d\d:\d\d:\d\d|just now/);
	await expect(detail(page)).not.toContainText('compacted');
	await detail(page).getByRole('button', { name: 'Compare', exact: true }).click();
	const dialog = page.getByRole('dialog', { name: 'Compare versions' });
	await expect(dialog.getByRole('textbox', { name: 'Before' })).toContainText('"n": 1');
	await expect(dialog.getByRole('textbox', { name: 'After' })).toContainText('"n": 3');
	await page.keyboard.press('Escape');

	await detail(page).getByRole('button', { name: 'Restore version 1' }).click();
	await until('it is restored', async () => (await cluster.get('versions/a')) === '{"n":1}');
	await page.getByRole('button', { name: 'Undo' }).click();
	await until('that is undone', async () => (await cluster.get('versions/a')) === '{"n":3}');
});

test('a prefix is shown as it was, with what has changed since, and a key is restored', async ({
	page,
	cluster
}) => {
	await cluster.put('past/a', 'old');
	await cluster.put('past/gone', 'x');
	type Latest = { revision: number; time: number };
	const { revision, time: written } = await cluster.json<Latest>('GET', '/v1/revision');
	// The field has whole seconds.
	await until('a second begins', () => Math.floor(Date.now() / 1_000) * 1_000 >= written);
	await page.goto('/data?prefix=past%2F');
	await page.getByRole('button', { name: 'Time travel' }).click();
	const time = page.getByRole('dialog', { name: 'Time travel' });
	const now = new Date();
	const two = (n: number) => String(n).padStart(2, '0');
	const day = `${now.getFullYear()}-${two(now.getMonth() + 1)}-${two(now.getDate())}`;
	const clock = [now.getHours(), now.getMinutes(), now.getSeconds()].map(two).join(':');
	await cluster.put('past/a', 'new');
	await cluster.put('past/b', 'created');
	await cluster.put('past-later/a', 'created');
	await cluster.json('DELETE', '/v1/kv/past%2Fgone');
	// The field omits zero seconds, and `fill` accepts only that form.
	await time.getByLabel('Time').fill(`${day}T${clock.replace(/:00$/, '')}`);
	await time.getByRole('button', { name: 'Show' }).click();

	await expect(row(page, 'past/gone')).toBeVisible();
	await expect(row(page, 'past/b')).toHaveCount(0);
	await expect(row(page, 'past/a')).toContainText('old');
	await expect(page.getByRole('region', { name: 'Key prefixes' })).toContainText(
		`Counted at revision ${revision.toLocaleString('en')}.`
	);
	await expect(page.getByRole('treeitem', { name: 'past-later/' })).toHaveCount(0);
	await expect(page).toHaveURL(new RegExp(`at=${revision}`));
	await page.getByRole('button', { name: 'Changes since' }).click();
	const changes = page.getByRole('dialog', { name: 'Changes under past/' });
	await expect(changes).toContainText('3 keys changed');
	const gone = changes.getByRole('listitem').filter({ hasText: 'gone' });
	await expect(gone).toContainText('Deleted');
	await gone.getByRole('button', { name: 'Undo' }).click();
	await page.getByRole('button', { name: 'Restore 1 key' }).click();
	await until('it is back', async () => (await cluster.get('past/gone')) === 'x');
	await changes.getByRole('button', { name: 'Close' }).click();
	await page.getByRole('button', { name: 'Back to latest' }).click();
	await expect(row(page, 'past/b')).toBeVisible();
});

test('the preview of an undo shows the values, and only a part of large and many ones', async ({
	page,
	cluster
}) => {
	const long = (end: string) => `${'a'.repeat(5_000)}${end}${'z'.repeat(500_000)}`;
	await cluster.put('preview/binary', Uint8Array.of(0, 255));
	await cluster.put('preview/large', long('=old'));
	const success = [
		{ delete: { key: 'preview/binary' } },
		{ put: { key: 'preview/large', value: long('=new') } },
		...Array.from({ length: 120 }, (_, n) => ({ put: { key: `preview/many/${n}`, value: 'x' } }))
	];
	const { revision } = await cluster.json<{ revision: number }>('POST', '/v1/txn', { success });

	await page.goto('/data?prefix=preview%2F');
	await chooseFromKeyMenu(page, /Undo changes/);
	await page.getByText('One revision').click();
	await page.getByRole('textbox', { name: 'Revision' }).fill(String(revision));
	await page.getByRole('button', { name: 'Preview' }).click();
	const planned = page.getByRole('list', { name: 'Plan' }).getByRole('listitem');
	const values = (at: number) => planned.nth(at).getByRole('definition');
	await expect(values(0)).toHaveText(['does not exist', '0x00 ff']);
	await expect(values(1)).toHaveText([/^…a{1,50}=newz{1,200}…$/, /^…a{1,50}=oldz{1,200}…$/]);
	await expect(values(2)).toHaveText(['x', 'does not exist']);

	await expect(page.getByRole('button', { name: 'Restore 2 and delete 120 keys' })).toBeVisible();
	await expect(planned).toHaveCount(10);
	await expect(page.getByRole('dialog')).toContainText('and 112 more');
	await page.getByRole('button', { name: 'Show more' }).click();
	await expect(planned).toHaveCount(20);
});

test('key names are searched, and the view has a link', async ({ page, cluster }) => {
	for (const key of ['find/prod/checkout/limits', 'find/prod/search', 'find/test/checkout']) {
		await cluster.put(key, '1');
	}
	await page.goto('/data?prefix=find%2F');
	// Names are relative to the prefix.
	await expect(row(page, 'find/prod/search')).not.toContainText('find/');
	await page.getByRole('button', { name: 'Search key names' }).click();
	await page.getByRole('searchbox', { name: 'Part of a key name' }).fill('CHECKOUT');
	await expect(page.getByTestId('found')).toHaveText('2 matches in 3 keys');
	await expect(page).toHaveURL(/prefix=find%2F&find=CHECKOUT/);
	let searches = 0;
	await expect(row(page, 'find/test/checkout')).toBeVisible();
	page.on('request', (request) => (searches += Number(isSearch(request))));
	await page.reload();
	await row(page, 'find/prod/checkout/limits').click();
	await expect(detail(page).getByRole('heading')).toHaveText('find/prod/checkout/limits');
	// Opening a match does not search again.
	expect(searches).toBe(1);

	await page.goto('/data?prefix=find%2Fprod%2F');
	await chooseFromKeyMenu(page, 'Pin this prefix');
	await page.goto('/data');
	await page.getByRole('list', { name: 'Pinned prefixes' }).getByRole('button').click();
	await expect(page).toHaveURL(/prefix=find%2Fprod%2F/);
});

/** Stores `count` keys, and returns the field that searches them. */
async function openSearch(page: Page, cluster: Cluster, count: number) {
	const starts = Array.from({ length: count / 100 }, (_, n) => n * 100);
	const writeAll = async () => {
		for (let start = starts.pop(); start !== undefined; start = starts.pop()) {
			const put = (n: number) => ({ put: { key: `many/${n}/checkout`, value: '' } });
			const success = Array.from({ length: 100 }, (_, n) => put((start ?? 0) + n));
			await cluster.json('POST', '/v1/txn', { compare: [], success, failure: [] });
		}
	};
	await Promise.all(Array.from({ length: 16 }, writeAll));
	await page.goto('/data?prefix=many%2F');
	await expect(page.getByTestId('where')).toContainText(`of ${count.toLocaleString('en-US')}`, {
		timeout: 60_000
	});
	await prefetched(page);
	await page.getByRole('button', { name: 'Search key names' }).click();
	return page.getByRole('searchbox', { name: 'Part of a key name' });
}

// Times are checked with release builds: debug builds of three nodes leave the browser no processor.
test('typing in the search of 100,000 keys paints within 50 ms @deep', async ({
	page,
	cluster
}) => {
	test.setTimeout(180_000);
	const search = await openSearch(page, cluster, 100_000);
	const times = await page.evaluateHandle(() => {
		const times: number[] = [];

		// The time stamp of `keydown` includes the wait for a busy page; that of `input` does not.
		document.addEventListener('keydown', (event) => {
			const record = () => times.push(performance.now() - event.timeStamp);
			// This task runs right after the frame. A timer would also wait for the queued tasks of
			// the search, when the letter is already painted.
			requestAnimationFrame(() => void scheduler.postTask(record, { priority: 'user-blocking' }));
		});

		return times;
	});
	// Each letter starts a search; the next one is typed while it runs.
	await search.pressSequentially('9999/checkout', { delay: 300 });
	await expect(page.getByTestId('found')).toHaveText('10 matches in 100,000 keys', {
		timeout: 60_000
	});
	const sorted = (await times.jsonValue()).toSorted((a, b) => a - b);
	console.log(`ms until each letter was painted: ${sorted.map(Math.round).join(', ')}`);
	expect(sorted).toHaveLength(13);
	expect(sorted.at(-2), 'the slowest letter but one').toBeLessThan(50);
});

test('a search ends at 500 matches, and can be cancelled', async ({ page, cluster }) => {
	const search = await openSearch(page, cluster, 5_000);
	await search.fill('checkout');
	await expect(page.getByTestId('found')).toContainText('500 matches in 500 keys');

	// The next one is held back, so that it still runs when it is cancelled.
	await page.route(/\/v1\/kv\?/, (route) => isSearch(route.request()) || route.continue());
	const sent = page.waitForRequest(isSearch);
	await search.fill('nowhere');
	await sent;
	const aborted = page.waitForEvent('requestfailed', isSearch);
	await page.getByRole('button', { name: 'Cancel' }).click();
	await aborted;
	await expect(page.getByTestId('found')).toContainText('cancelled');
	await expect(page.getByText('No key contains “nowhere”')).toHaveCount(0);
});

test('the key column is resized, and keeps its width', async ({ page, cluster }) => {
	await cluster.put('columns/a', 'the value');
	await page.goto('/data?prefix=columns%2F');
	const left = async () =>
		(await row(page, 'columns/a').getByText('the value').boundingBox())?.x ?? NaN;
	const before = await left();
	await page.getByRole('separator', { name: 'Width of the key column' }).hover();
	await page.mouse.down();
	await page.mouse.move(before - 200, 200);
	await page.mouse.up();
	await expect.poll(left).toBeLessThan(before - 150);
	await page.reload();
	await expect.poll(left).toBeLessThan(before - 150);
});

test('a restore does not overwrite a newer version, and its toast covers no button', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectStatus(412, /^\/v1\/kv\//);
	for (const value of ['first', 'second']) await cluster.put('versions/b', value);
	await page.goto('/data?key=versions%2Fb&view=history');
	const restore = detail(page).getByRole('button', { name: 'Restore version 1' });
	await expect(restore).toBeVisible();
	await cluster.put('versions/b', 'newer');
	await restore.click();
	const toast = page.getByRole('alert').filter({ hasText: 'was not restored' });
	await expect(toast).toContainText('The key has changed');
	expect(await cluster.get('versions/b')).toBe('newer');
	for (const name of ['Edit', 'Delete']) {
		await detail(page).getByRole('button', { name }).click({ trial: true });
	}
	await expect(toast).toBeVisible();
});

test('controls have the colors of the theme', async ({ page, cluster }) => {
	await page.emulateMedia({ colorScheme: 'dark' });
	await cluster.put('colors/a', '1');
	await page.goto('/data?prefix=colors%2F&key=colors%2Fa');
	await expect(row(page, 'colors/a').getByRole('checkbox')).toHaveCSS('appearance', 'none');
	await page.goto('/');
	await page.getByRole('button', { name: 'Add node' }).click();
	await expect(page.getByLabel('Learner only')).toHaveCSS('appearance', 'none');
});

test('production and staging stay apart wherever their keys are shortened', async ({
	page,
	cluster
}) => {
	const rest = 'checkout-service/payment-provider/limits/max_items_per_order_and_customer';
	const { revision } = await cluster.json<{ revision: number }>('GET', '/v1/revision');
	const { id } = await cluster.json<{ id: string }>('POST', '/v1/leases', { ttl: 600 });
	for (const stage of ['production', 'staging']) {
		await cluster.json('PUT', `/v1/kv/apart/${stage}/${rest}?lease=${id}`, 1);
	}
	const expectApart = async (parent: Locator) => {
		for (const start of ['pr', 'st']) {
			const path = parent.locator(`[data-above*="/${start}"], [data-above^="${start}"]`).first();
			await expect(path).toBeVisible();
			const isClipped = await path.evaluate((one) => one.scrollWidth > one.clientWidth + 1);
			expect(isClipped).toBe(false);
		}
	};

	for (const width of [320, 820]) {
		await page.setViewportSize({ width, height: 800 });
		for (const path of ['/data?prefix=apart', `/data/watch?from=${revision + 1}`, '/leases']) {
			await page.goto(path);
			await expectApart(page.getByRole('main'));
		}
		await page.keyboard.press('ControlOrMeta+k');
		await page.getByRole('combobox', { name: /^Search pages/ }).fill('apart/');
		await expectApart(page.getByRole('listbox'));
	}
	await cluster.json('DELETE', `/v1/leases/${id}`);
});

test('keys that differ inside a long segment stay apart', async ({ page, cluster }) => {
	const { revision } = await cluster.json<{ revision: number }>('GET', '/v1/revision');
	for (const region of ['eu', 'us']) {
		await cluster.put(
			`region/production-${region}-west/checkout-service/feature-flags/new-basket`,
			'1'
		);
	}

	await page.setViewportSize({ width: 390, height: 800 });
	for (const path of ['?prefix=region', '?find=-west', `/watch?from=${revision + 1}`]) {
		await page.goto(`/data${path}`);
		const names = page.getByRole('main').locator('[data-above]');
		await expect(names.first()).toHaveAttribute('data-above', /-eu-/);
		await expect(names.last()).toHaveAttribute('data-above', /-us-/);
		const isClipped = await names.last().evaluate((one) => one.scrollHeight > one.clientHeight + 1);
		expect(isClipped).toBe(false);
	}
});

test('a key of 4 KB leaves Edit within reach, and a binary value opens as hex', async ({
	page,
	cluster
}) => {
	const key = 'long/'.padEnd(4_000, 'x');
	await cluster.put(key, Uint8Array.of(8, 1, 18, 2));
	for (const width of [1440, 390]) {
		await page.setViewportSize({ width, height: 800 });
		await page.goto(`/data?prefix=long%2F&key=${encodeURIComponent(key)}`);
		await expect(page.getByRole('button', { name: 'Edit', exact: true })).toBeInViewport();
		await expect(page.getByRole('radio', { name: 'Hex' })).toBeChecked();
	}
});

test('an import shows what it would overwrite', async ({ page, cluster }) => {
	await cluster.put('import/same', '1');
	await cluster.put('import/other', '1');
	await page.goto('/data?prefix=import%2F');
	await page.getByRole('button', { name: 'Import' }).click();
	const dialog = page.getByRole('dialog', { name: 'Import keys' });
	const lines = ['same', 'other', 'new'].map((key) => {
		return JSON.stringify({ key: `import/${key}`, value: key === 'other' ? '2' : '1' }, null, 2);
	});
	lines.push(JSON.stringify({ key: 'import/leased', value: '1', lease: '00000000000000ab' }));
	await dialog.getByLabel('File to import').setInputFiles({
		name: 'lines.jsonl',
		mimeType: 'application/x-ndjson',
		buffer: Buffer.from(lines.join('\n'))
	});
	await expect(dialog).toContainText('1 key would be created, 1 overwritten, 1 unchanged.');
	await expect(dialog).toContainText('1 key would be skipped');
	await expect(dialog.getByRole('list', { name: 'Overwritten keys' })).toHaveText('import/other');

	await dialog.getByRole('button', { name: 'Import 2 keys' }).click();
	await expect(dialog).toContainText('Imported 2 keys.');
	expect(await cluster.get('import/other')).toBe('2');
});

test.describe('a new cluster of one node', () => {
	test.use({ clusterOptions: { nodes: 1 } });

	test('shows the first steps, warns about missing redundancy, and can be restarted', async ({
		page,
		cluster,
		checks
	}) => {
		checks.expectStatus(503, /^\/v1\//);
		await page.goto('/');
		await expect(page.getByTestId('health')).toContainText(/No redundancy.*will stop writes/);
		const [node] = await cluster.nodes();
		await expect(page.getByTestId('snippet')).toContainText(`http://${node?.address}/v1/kv`);
		for (const [name, beforeUrl] of [
			['axon', 'AXON_ENDPOINTS='],
			['etcdctl', 'ETCDCTL_ENDPOINTS='],
			['Python', 'Axon(["'],
			['TypeScript', "new Axon(['"],
			['Rust', 'Store::connect(["']
		] as const) {
			await page.getByRole('radio', { name }).check();
			await expect(page.getByTestId('snippet')).toContainText(
				`${beforeUrl}http://${node?.address}`
			);
		}
		await page.getByRole('button', { name: 'Add sample data' }).click();
		await expect(row(page, 'sample/flags/dark_mode')).toBeVisible();

		await page.goto('/nodes/node1');
		await page.getByRole('button', { name: 'Restart', exact: true }).click();
		const dialog = page.getByRole('dialog', { name: 'Restart node1?' });
		await expect(dialog).toContainText('will fail while the node is down');
		await dialog.getByRole('button', { name: 'Restart node1' }).click();
		await until('it runs in another process', async () => {
			const now = await cluster.node('node1').catch(() => null);
			return now !== null && now.pid !== node?.pid && now.ready;
		});
		expect(await cluster.get('sample/flags/dark_mode')).toBe('true');
	});
});

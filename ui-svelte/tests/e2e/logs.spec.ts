// The live log of a node.

import { appendFileSync, renameSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { Page } from '@playwright/test';
import { expect, test, until, type Cluster } from './fixtures';

const log = (page: Page) => page.getByRole('log');

/** Appends lines to the log of a node, in the format of the node. */
function write(cluster: Cluster, node: string, lines: string[], level = 'INFO'): void {
	const at = new Date().toISOString().replace('Z', '000Z');
	const text = lines.map((line) => `${at} ${level.padStart(5)} axon_test: ${line}\n`).join('');
	appendFileSync(join(cluster.directory, 'data', 'logs', `${node}.log`), text);
}

const numbered = (from: number, count: number) =>
	Array.from({ length: count }, (_, index) => `line ${from + index} of many`);

test('follows the log, filters by level, and marks search results @smoke', async ({
	page,
	cluster
}) => {
	await page.goto('/nodes/node1/logs');
	// Which of the node's own lines are visible depends on their number.
	await expect(log(page)).toContainText('axon_');
	write(cluster, 'node1', ['something happened peer=node2']);
	await expect(log(page)).toContainText('something happened peer=node2');

	write(cluster, 'node1', ['disk is slow'], 'WARN');
	await page.getByLabel('Level').selectOption('warn');
	await expect(log(page)).toContainText('disk is slow');
	await expect(log(page)).not.toContainText('something happened');
	await expect(page).toHaveURL(/level=warn/);
	write(cluster, 'node1', ['filtered out']);
	write(cluster, 'node1', ['disk is full'], 'ERROR');
	await expect(log(page)).toContainText('disk is full');
	await expect(log(page)).not.toContainText('filtered out');

	await page.getByLabel('Level').selectOption('All levels');
	await page.getByRole('searchbox').fill('DISK IS');
	await expect(log(page).locator('mark')).toHaveText(['disk is', 'disk is']);
	await expect(log(page)).not.toContainText('something happened');
	await page.reload();
	await expect(log(page).locator('mark')).toHaveCount(2);

	const download = page.waitForEvent('download');
	await page.getByRole('button', { name: 'Download' }).click();
	const file = await (await download).path();
	const lines = (await readFile(file, 'utf8')).trimEnd().split('\n');
	expect(lines).toHaveLength(2);
	expect(lines[1]).toContain('disk is full');
});

test('new lines are counted while the log is scrolled up', async ({ page, cluster }) => {
	write(cluster, 'node1', numbered(0, 300));
	await page.goto('/nodes/node1/logs');
	await expect(log(page)).toContainText('line 299 of many');
	const follow = page.getByRole('button', { name: 'Follow' });
	await expect(follow).toHaveAttribute('aria-pressed', 'true');
	await log(page).hover();
	await page.mouse.wheel(0, -2_000);
	await expect(follow).toHaveAttribute('aria-pressed', 'false');
	const first = await log(page).locator('time + span + span').first().innerText();

	write(cluster, 'node1', numbered(300, 37));
	const pill = page.getByRole('button', { name: '37 new lines' });
	await expect(pill).toBeVisible();
	await expect(log(page).locator('time + span + span').first()).toHaveText(first);
	await pill.click();
	await expect(log(page)).toContainText('line 336 of many');
	await expect(follow).toHaveAttribute('aria-pressed', 'true');

	await follow.click();
	write(cluster, 'node1', ['a '.repeat(400)]);
	await page.getByRole('button', { name: 'Wrap' }).click();
	await page.getByRole('button', { name: '1 new line' }).click();
	const row = log(page).getByText('a a a a').first();
	await expect(row).toBeInViewport();
	const box = await row.boundingBox();
	expect(box?.height).toBeGreaterThan(40);
});

test('a crash shows the exit code and the last log lines', async ({ page, cluster }) => {
	await cluster.act('node2', 'stop');
	await page.goto('/nodes/node2/logs');
	await expect(page.getByText(/^node2 stopped/)).toBeVisible();
	// A node repairs a damaged file, but not a missing one.
	const state = join(cluster.directory, 'data', 'nodes', 'node2', 'data', 'state.redb');
	const moved = join(cluster.directory, 'state.redb');
	renameSync(state, moved);
	await cluster.send('POST', '/api/v1/nodes/node2/actions/start');
	await expect(page.getByText(/^node2 crashed/)).toBeVisible();
	await expect(log(page)).toContainText('cannot open');
	await page.getByRole('button', { name: 'Show exit details' }).click();
	const dialog = page.getByRole('dialog', { name: 'Last exit of node2' });
	await expect(dialog).toContainText('code 1');
	await expect(dialog.getByRole('region', { name: 'Last log lines' })).toContainText('cannot open');
	await page.keyboard.press('Escape');

	// The launcher gives up after a few crashes, so the node is started explicitly.
	await cluster.act('node2', 'stop');
	renameSync(moved, state);
	await cluster.act('node2', 'start');
	await cluster.ready(3);
	await expect(page.getByText(/^node2 crashed/)).toBeHidden();
});

test('a log continues after a restart of the launcher, and marks where lines may be missing', async ({
	page,
	cluster,
	checks
}) => {
	checks.expectDown();
	write(cluster, 'node1', ['before']);
	await page.goto('/nodes/node1/logs');
	await expect(log(page)).toContainText('before');
	await cluster.stopLauncher('SIGKILL');
	await expect(page.getByText('The log stream is disconnected')).toBeVisible();
	await cluster.startLauncher();
	await expect(page.getByText('The log stream is disconnected')).toBeHidden();
	// The new launcher does not know the old position in the log.
	await expect(log(page)).toContainText('Lines may be missing here');
	write(cluster, 'node1', ['after']);
	await expect(log(page)).toContainText('after');
	await cluster.ready(3);
});

test.describe('lines of JSON', () => {
	test.use({ clusterOptions: { env: { AXON_LOG_FORMAT: 'json' } } });

	test('are parsed', async ({ page }) => {
		await page.goto('/nodes/node1/logs');
		await expect(log(page)).toContainText('axon_server serving');
		await expect(log(page)).not.toContainText('"timestamp"');
	});
});

test('20,000 lines are kept, and the page stays usable at 2,000 lines per second @deep', async ({
	page,
	cluster
}) => {
	test.setTimeout(180_000);
	// Earlier tests share this log, and only its last lines are visible.
	write(cluster, 'node1', ['before the flood']);
	await page.goto('/nodes/node1/logs');
	await expect(log(page)).toContainText('before the flood');
	// Record the time between frames.
	await page.evaluate(() => {
		const frames: number[] = [];
		Object.assign(window, { frames });
		let last = performance.now();
		const frame = (now: number) => {
			frames.push(now - last);
			last = now;
			requestAnimationFrame(frame);
		};
		requestAnimationFrame(frame);
	});
	let written = 0;
	const began = Date.now();
	await until(
		'25,000 lines were written',
		() => {
			const due = Math.min(25_000, Math.floor((Date.now() - began) * 2));
			if (due > written) write(cluster, 'node1', numbered(written, due - written));
			written = due;
			return written === 25_000;
		},
		60_000
	);
	await expect(log(page)).toContainText('line 24999 of many', { timeout: 60_000 });
	await expect(page.getByText('20,000 lines')).toBeVisible();
	expect(await log(page).locator('time').count()).toBeLessThan(120);
	const frames = await page.evaluate(() => (window as unknown as { frames: number[] }).frames);
	frames.sort((a, b) => a - b);
	const p95 = frames[Math.floor(frames.length * 0.95)] ?? Infinity;
	test.info().annotations.push({ type: 'frame p95', description: `${Math.round(p95)} ms` });
	expect(p95).toBeLessThan(100);
	await log(page).focus();
	await page.keyboard.press('Home');
	await expect(page.getByRole('button', { name: 'Follow' })).toHaveAttribute(
		'aria-pressed',
		'false'
	);
});

// Actions on nodes.

import type { Locator, Page } from '@playwright/test';
import type { DryRun, Operation } from '../../src/lib/api/types';
import { firewallMissing } from './firewall';
import { expect, test, until, type Cluster } from './fixtures';

test.use({ clusterOptions: { own: true } });

/** The longest time that a write may wait for a transfer of leadership. */
const WRITE_PAUSE_MAX_MS = 3_000;

const row = (page: Page, name: string) => page.locator(`tbody[data-node="${name}"]`);
const dialog = (page: Page) => page.getByRole('dialog');

async function open(page: Page, path = '/') {
	await page.goto(path);
	await expect(page.getByText('Connection: Live').filter({ visible: true })).toHaveCount(1);
}

/** Opens the menu of a node and returns one of its items. */
async function item(page: Page, name: string, label: string): Promise<Locator> {
	await page.getByRole('button', { name: `Actions on ${name}` }).click();
	return page.getByRole('menuitem', { name: label });
}

async function choose(page: Page, name: string, label: string) {
	await (await item(page, name, label)).click();
}

/** Waits for the end of the dialog's operation, not only of its first step. */
async function expectDone(page: Page) {
	const head = dialog(page)
		.getByRole('link', { name: /^Operation \d+$/ })
		.locator('..');
	await expect(head).toContainText('Done', { timeout: 60_000 });
}

/** Checks a row in the table of an action's effect: the values now and afterwards. */
async function expectEffect(page: Page, what: string, now: number, then: number) {
	const cells = dialog(page).getByRole('row', { name: what }).getByRole('cell');
	await expect(cells).toHaveText([String(now), String(then)]);
}

/** Returns the members as each running node sees them. */
async function membersOfEach(cluster: Cluster): Promise<string[][]> {
	const nodes = (await cluster.nodes()).filter((node) => node.role !== null);
	return Promise.all(
		nodes.map(async ({ id }) => {
			const { members } = await cluster.json<{ members: { name: string }[] }>(
				'GET',
				`/v1/members?node=${id}`
			);
			return members.map((member) => member.name).sort();
		})
	);
}

test('a node is added as a learner, catches up and becomes a voter @smoke', async ({
	page,
	cluster
}) => {
	await cluster.put('before', 'was here first');
	await open(page);
	await expect(page.locator('tbody[data-node]')).toHaveCount(3);
	await page.getByRole('button', { name: 'Add node' }).click();
	const name = dialog(page).getByLabel('Name');
	await expect(name).toHaveValue('node4');

	await name.fill('Node 4');
	const wrong = (text: string) => dialog(page).locator('p', { hasText: text });
	await expect(wrong('starting with a letter or digit')).toBeVisible();
	await name.fill('node1');
	await expect(wrong('node1 already exists')).toBeVisible();
	await name.fill('node4');
	await name.press('Enter');

	const steps = dialog(page).getByRole('list', { name: 'Steps' });
	await expect(steps.getByRole('listitem')).toHaveCount(4);
	await expect(steps).toContainText('joined as a learner');
	await expectDone(page);
	await expect(steps).not.toContainText(/entries|not ready/);
	await dialog(page).getByRole('button', { name: 'Close' }).last().click();

	await expect(page.locator('tbody[data-node]')).toHaveCount(4);
	await expect(row(page, 'node4')).toContainText('Follower');
	await expect(row(page, 'node4')).toContainText('Online');
	expect((await cluster.shape()).voters.toSorted()).toEqual(['node1', 'node2', 'node3', 'node4']);
	await until('node4 has the key', async () => (await cluster.get('before', 'node4')) !== null);
	expect(await cluster.get('before', 'node4')).toBe('was here first');
});

test('a learner is promoted after its effect was shown', async ({ page, cluster }) => {
	await open(page);
	await page.getByRole('button', { name: 'Add node' }).click();
	await dialog(page).getByLabel('Learner only').check();
	await dialog(page).getByRole('button', { name: 'Add node' }).click();
	await expectDone(page);
	await page.keyboard.press('Escape');
	await expect(row(page, 'node4')).toContainText('Learner');
	expect((await cluster.shape()).learners).toEqual(['node4']);

	const transfer = await item(page, 'node4', 'Transfer leadership here');
	await expect(transfer).toHaveAttribute('aria-disabled', 'true');
	await expect(transfer).toContainText('A learner cannot be the leader');
	await page.keyboard.press('Escape');

	await until('the launcher allows the promotion', async () => {
		const path = '/api/v1/nodes/node4/actions/promote?dry_run=true';
		return (await cluster.json<DryRun>('POST', path)).allowed;
	});
	await choose(page, 'node4', 'Promote to voter');
	await expectEffect(page, 'Voters', 3, 4);
	await expectEffect(page, 'Quorum', 2, 3);
	await dialog(page).getByRole('button', { name: 'Promote node4' }).click();
	await expect(row(page, 'node4')).toContainText('Follower');
	expect((await cluster.shape()).voters).toContain('node4');
	await page.goto('/events?kind=promoted');
	await expect(page.getByRole('main')).toContainText(/node4 \(id \d+\) was promoted to voter/);
});

test('a follower is restarted from its menu and keeps its data', async ({ page, cluster }) => {
	await cluster.put('kept', 'over the restart');
	const name = await cluster.follower();
	const before = await cluster.node(name);
	await open(page);
	// With three voters, another failure during the restart stops writes, so it needs a confirmation.
	await choose(page, name, 'Restart');
	await expect(dialog(page)).toContainText(
		'One more failure while the node is down will stop writes'
	);
	await expectEffect(page, 'Online', 3, 2);
	await dialog(page)
		.getByRole('button', { name: `Restart ${name}` })
		.click();
	await expect(dialog(page)).toHaveCount(0);

	await page.getByText(`Restart ${name}`, { exact: true }).first().waitFor();
	await expect(page.getByText(`Restart ${name}: done`)).toBeVisible({ timeout: 30_000 });
	const after = await until('it runs again', async () => {
		const node = await cluster.node(name);
		return node.pid !== before.pid && node.ready && node;
	});
	expect(after.started ?? 0).toBeGreaterThan(before.started ?? 0);

	await expect(row(page, name)).toContainText('Online');

	const [operation] = (await cluster.json<Operation[]>('GET', '/api/v1/operations')).filter(
		({ kind }) => kind === 'restart'
	);
	await page.goto(`/operations/${operation?.id}`);
	const steps = page.getByRole('list', { name: 'Steps' });
	for (const step of [`Stop ${name}`, `Start ${name}`, `Wait until ${name} is ready`]) {
		await expect(steps).toContainText(step);
	}
	await until('it has the key', async () => (await cluster.get('kept', name)) !== null);
	expect(await cluster.get('kept', name)).toBe('over the restart');
});

test('leadership moves before the leader stops, and writes continue', async ({ page, cluster }) => {
	const leader = await cluster.leader();
	const load = cluster.load({ perSecond: 25 });
	await until('the load runs', () => load.acknowledged.length > 10);
	await open(page, `/nodes/${leader}`);
	await page.getByRole('button', { name: 'Stop', exact: true }).click();
	await expect(dialog(page)).toContainText('Leadership will be transferred to another voter first');
	await expectEffect(page, 'Online', 3, 2);
	await expect(dialog(page)).toContainText(`Transfer leadership away from ${leader}`);
	await dialog(page)
		.getByRole('button', { name: `Stop ${leader}` })
		.click();

	await expect(page.locator('main')).toContainText('Stopped');
	const next = await cluster.leader();
	expect(next).not.toBe(leader);
	const operation = await until('the operation has ended', async () => {
		const [latest] = await cluster.json<Operation[]>('GET', '/api/v1/operations');
		return latest?.state !== 'running' && latest;
	});
	expect(operation.steps.map(({ name, state }) => `${name}: ${state}`)).toEqual([
		`transfer leadership away from ${leader}: done`,
		`stop ${leader}: done`
	]);
	const before = load.acknowledged.length;
	await until('writes continue', () => load.acknowledged.length > before + 10);
	await load.stop();
	expect(load.longestPauseMs).toBeLessThan(WRITE_PAUSE_MAX_MS);
	expect(await load.lost()).toEqual([]);

	await page.getByRole('button', { name: 'Start', exact: true }).click();
	await expect(page.getByText(`Start ${leader}: done`)).toBeVisible({ timeout: 20_000 });
	await expect(page.locator('main')).toContainText('Online');
});

test('a node is decommissioned after its name was typed', async ({ page, cluster }) => {
	const name = await cluster.follower();
	await open(page);
	await choose(page, name, 'Decommission');
	await expectEffect(page, 'Voters', 3, 2);
	const go = dialog(page).getByRole('button', { name: `Decommission ${name}` });
	await expect(go).toHaveAttribute('aria-disabled', 'true');
	const word = dialog(page).getByLabel(`Type ${name} to confirm`);
	await word.fill(name.slice(0, -1));
	await expect(go).toHaveAttribute('aria-disabled', 'true');
	await word.fill(name);
	await expect(go).not.toHaveAttribute('aria-disabled', 'true');
	await go.click();

	await expect(row(page, name)).toHaveCount(0, { timeout: 20_000 });
	await until('no node has it as a member', async () => {
		const all = await membersOfEach(cluster);
		return all.length === 2 && all.every((members) => !members.includes(name));
	});

	// Two of two voters survive no failure: amber, with the next step.
	const health = page.getByTestId('health');
	await expect(health.getByText('Degraded')).toHaveClass(/text-warn/);
	await expect(health).toContainText('2 of 2 voters online; writes continue, but one more');
	await expect(page.getByRole('list', { name: 'Findings' })).toContainText('no_fault_tolerance');

	await page.goto(`/nodes/${name}`);
	await expect(page.getByRole('heading', { level: 1 })).toHaveText(`${name} was removed`);
	await page.goto('/nodes/nobody');
	await expect(page.getByText('The cluster has no node named nobody')).toBeVisible();
});

test('an action that would lose the quorum is rejected with the reason', async ({
	page,
	cluster,
	checks
}) => {
	const leader = await cluster.leader();
	const [gone = '', kept = ''] = (await cluster.shape()).voters.filter((name) => name !== leader);
	await open(page);
	// The open dialog updates when another node fails.
	await choose(page, kept, 'Decommission');
	await dialog(page).getByLabel(`Type ${kept} to confirm`).fill(kept);
	const go = dialog(page).getByRole('button', { name: `Decommission ${kept}` });
	await expect(go).not.toHaveAttribute('aria-disabled', 'true');
	await cluster.freeze(gone);
	await expect(dialog(page).getByText('Rejected.')).toBeVisible();
	await expect(dialog(page)).toContainText(
		'would leave 1 of 2 voters online, but a quorum requires 2'
	);
	await expect(go).toHaveAttribute('aria-disabled', 'true');
	await page.keyboard.press('Escape');

	await expect(row(page, gone)).toContainText('Process is running but not responding');
	for (const label of ['Replace node', 'Decommission']) {
		const rejected = await item(page, kept, label);
		await expect(rejected).toHaveAttribute('aria-disabled', 'true');
		await expect(rejected).toContainText('a quorum requires 2');
		await page.keyboard.press('Escape');
	}
	// A restart is allowed wherever a stop is.
	await choose(page, kept, 'Restart');
	await expect(dialog(page)).toContainText('will fail while the node is down');
	await expect(dialog(page).getByRole('button', { name: `Restart ${kept}` })).toBeEnabled();
	await page.keyboard.press('Escape');
	checks.expectStatus(409, /decommission/);
	const answer = await cluster.send('POST', `/api/v1/nodes/${kept}/actions/decommission`);
	expect(answer.status).toBe(409);
	expect((await cluster.shape()).voters).toContain(kept);

	await cluster.thaw(gone);
	await expect(row(page, gone)).toContainText('Online');
});

test('a node is replaced in one operation', async ({ page, cluster }) => {
	test.setTimeout(120_000);
	await cluster.put('replaced', 'kept');
	const name = await cluster.follower();
	const { node_id: former } = await cluster.node(name);
	await cluster.act(name, 'stop');
	await open(page, `/nodes/${name}`);
	await choose(page, name, 'Replace node');
	await expect(dialog(page)).toContainText(`${name}'s data directory will be deleted`);
	await dialog(page)
		.getByRole('button', { name: `Replace ${name}` })
		.click();
	await until(
		'it is a voter again, with a new id',
		async () => {
			const node = await cluster.node(name);
			return node.ready && node.membership === 'voter' && node.node_id !== former;
		},
		60_000
	);
	await until('it has the data', async () => (await cluster.get('replaced', name)) === 'kept');
});

test('an unexpected exit is shown with the last log lines', async ({ page, cluster }) => {
	const name = await cluster.follower();
	await open(page, `/nodes/${name}`);
	await cluster.kill(name);
	await expect(page.getByRole('heading', { name: 'Last unexpected exit' })).toBeVisible();
	await expect(page.locator('main')).toContainText('was killed (signal 9)');
	await expect(page.getByRole('region', { name: 'Last log lines' })).toContainText(/\w/);
	await cluster.ready(3);
});

test('a partitioned leader has its own view of the leader until the partition heals', async ({
	page,
	cluster
}) => {
	const missing = firewallMissing();
	if (process.env.CI) expect(missing, 'CI must be able to partition nodes').toBeNull();
	test.skip(missing !== null, missing ?? '');

	const [before, was] = [await cluster.shape(), await cluster.leader()];
	await open(page);
	const heal = await cluster.isolate(was);
	try {
		const next = await until('another node is the leader', async () => {
			const { leader, term } = await cluster.shape();
			return leader !== was && (term ?? 0) > (before.term ?? 0) && leader;
		});
		await expect(row(page, next)).toContainText('Leader');
		const differs = new RegExp(`${was} (considers itself the leader|sees no leader) in term \\d+`);
		await expect(row(page, was)).toContainText(differs);
		await cluster.put('while/partitioned', 'by the majority');
	} finally {
		heal();
	}
	await expect(row(page, was)).toContainText('Online');
	await expect(row(page, was)).not.toContainText('in term');
	// A local read: the node may follow the leader before it has caught up.
	await until('it has what was written meanwhile', async () => {
		return (await cluster.get('while/partitioned', was)) === 'by the majority';
	});
});

test('a node is added, opened and restarted with the keyboard only', async ({ page, cluster }) => {
	await open(page);
	await expect(row(page, 'node1')).toBeVisible();
	await page.keyboard.press('n');
	await expect(dialog(page).getByLabel('Name')).toBeFocused();
	await page.keyboard.press('Enter');
	await expectDone(page);
	await page.keyboard.press('Escape');
	await expect(dialog(page)).toHaveCount(0);
	await cluster.ready(4);

	const name = await cluster.follower();
	const link = row(page, name).getByRole('link', { name, exact: true });
	for (let press = 0; press < 40; press++) {
		if (await link.evaluate((one) => one === document.activeElement)) break;
		await page.keyboard.press('Tab');
	}
	await expect(link).toBeFocused();
	await page.keyboard.press('Enter');
	await expect(page.getByRole('heading', { level: 1 })).toHaveText(name);

	const before = await cluster.node(name);
	const restart = page.getByRole('button', { name: 'Restart', exact: true });
	for (let press = 0; press < 20; press++) {
		if (await restart.evaluate((button) => button === document.activeElement)) break;
		await page.keyboard.press('Tab');
	}
	await expect(restart).toBeFocused();
	await page.keyboard.press('Enter');
	const go = dialog(page).getByRole('button', { name: `Restart ${name}` });
	await expect(go).not.toHaveAttribute('aria-disabled', 'true');
	for (let press = 0; press < 6; press++) {
		if (await go.evaluate((button) => button === document.activeElement)) break;
		await page.keyboard.press('Tab');
	}
	await page.keyboard.press('Enter');
	await until('it runs again', async () => {
		const node = await cluster.node(name);
		return node.pid !== before.pid && node.ready;
	});
	await cluster.ready(4);
});

test.describe('with five nodes', () => {
	test.use({ clusterOptions: { own: true, nodes: 5 } });
	test.setTimeout(240_000);

	test('a rolling restart under load stops one node at a time and loses no write', async ({
		page,
		cluster
	}) => {
		await open(page);
		const before = new Map((await cluster.nodes()).map(({ id, pid }) => [id, pid]));

		// With five voters the restart of a follower needs no confirmation.
		const follower = await cluster.follower();
		await choose(page, follower, 'Restart');
		await expect(page.getByText(`Restart ${follower}: done`)).toBeVisible({ timeout: 30_000 });
		await expect(dialog(page)).toHaveCount(0);
		expect((await cluster.node(follower)).pid).not.toBe(before.get(follower));
		await cluster.ready(5);

		const load = cluster.load({ perSecond: 100 });
		await until('the load runs', () => load.acknowledged.length > 20);
		await page.getByRole('button', { name: 'Rolling restart' }).click();
		await expectEffect(page, 'Online', 5, 4);
		await dialog(page).getByRole('button', { name: 'Restart all nodes' }).click();
		await expect(
			dialog(page).getByRole('list', { name: 'Steps' }).getByRole('listitem')
		).toHaveCount(5);

		let mostDown = 0;
		await until(
			'all are restarted',
			async () => {
				const nodes = await cluster.nodes();
				// While leadership moves, running nodes are not ready either.
				const down = nodes.filter(({ state }) => state !== 'running' && state !== 'unhealthy');
				mostDown = Math.max(mostDown, down.length);
				return nodes.every(({ id, pid }) => pid !== null && pid !== before.get(id));
			},
			120_000
		);
		await expectDone(page);
		expect(mostDown).toBeLessThanOrEqual(1);
		// The events show that each node was started again before the next one was stopped.
		const { events } = await cluster.json<{ events: { kind: string; node: string | null }[] }>(
			'GET',
			'/api/v1/events?kind=stopped,started&limit=10'
		);
		const order = events.toReversed().map(({ kind, node }) => `${kind} ${node}`);
		const stopped = order.filter((_, at) => at % 2 === 0);
		expect(stopped.map((entry) => entry.replace('stopped ', '')).toSorted()).toEqual(
			[...before.keys()].toSorted()
		);
		expect(order.filter((_, at) => at % 2 === 1)).toEqual(
			stopped.map((entry) => entry.replace('stopped', 'started'))
		);
		await load.stop();
		await cluster.ready(5);
		expect(load.acknowledged.length).toBeGreaterThan(50);
		expect(await load.lost()).toEqual([]);
		await dialog(page).getByRole('button', { name: 'Close' }).last().click();
	});
});

// Tests against a real launcher and real nodes.
//
// The tests of a worker share one `cluster`. A test that breaks it must get its own with
// `test.use({ clusterOptions: { own: true } })`. A shared cluster that is not intact before a test is replaced.

import { test as base, type BrowserContext, type BrowserContextOptions } from '@playwright/test';
import { Checks } from './checks';
import { Cluster, type StartOptions } from './cluster';

export { expect } from '@playwright/test';
export { Cluster, until } from './cluster';
export type { Load } from './load';

export interface ClusterOptions extends StartOptions {
	/** Whether the test breaks it. */
	own?: boolean;
}

interface TestFixtures {
	clusterOptions: ClusterOptions;
	cluster: Cluster;
	/** The errors that the test expects. */
	checks: Checks;
	/** Opens a separate browser context, with its own cookies, storage and streams. */
	openContext: (options?: BrowserContextOptions) => Promise<BrowserContext>;
}

interface WorkerFixtures {
	shared: { cluster: Cluster | null };
}

const isOwn = ({ own, ...options }: ClusterOptions) =>
	own === true || Object.keys(options).length > 0;

export const test = base.extend<TestFixtures, WorkerFixtures>({
	clusterOptions: [{}, { option: true }],

	shared: [
		// eslint-disable-next-line no-empty-pattern -- Playwright requires a destructured parameter
		async ({}, use) => {
			const shared: WorkerFixtures['shared'] = { cluster: null };
			await use(shared);
			await shared.cluster?.end();
		},
		{ scope: 'worker', timeout: 60_000 }
	],

	cluster: [
		async ({ clusterOptions, shared }, use, testInfo) => {
			const own = isOwn(clusterOptions);

			// An earlier test may have damaged it, or the machine has stalled since.
			if (!own && shared.cluster !== null && !(await shared.cluster.isIntact())) {
				await shared.cluster.end();
				shared.cluster = null;
			}

			const cluster = own
				? await Cluster.start(clusterOptions)
				: (shared.cluster ??= await Cluster.start());
			try {
				await use(cluster);
				if (testInfo.status !== testInfo.expectedStatus) {
					const logs = cluster.logs();
					console.error(logs);
					await testInfo.attach('logs', { body: cluster.logs(10_000), contentType: 'text/plain' });
				}
			} finally {
				if (own) await cluster.end();
			}
		},
		{ timeout: 120_000 }
	],

	checks: async ({ cluster, clusterOptions }, use) => {
		cluster.disrupted = isOwn(clusterOptions);
		const checks = new Checks(() => cluster.disrupted);
		await use(checks);
		const found = checks.found();
		if (found.length > 0) throw new Error(`Unexpected errors:\n${found.join('\n')}`);
	},

	baseURL: async ({ cluster }, use) => use(cluster.url),

	context: async ({ context, checks }, use) => {
		checks.watch(context);
		await use(context);
	},

	openContext: async ({ browser, checks, baseURL }, use) => {
		const opened: BrowserContext[] = [];
		await use(async (options = {}) => {
			const context = await browser.newContext({ ...(baseURL ? { baseURL } : {}), ...options });
			checks.watch(context);
			opened.push(context);
			return context;
		});
		await Promise.all(opened.map((context) => context.close()));
	}
});

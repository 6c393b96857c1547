// Loses, delays and counts the requests of a page.

import type { Page, Route } from '@playwright/test';

/** A method and the start of a path with its query: `DELETE /v1/users`. Dry runs do not count. */
export type Call = `${string} /${string}`;

/** Handles the matching requests until the returned function is called. */
async function intercept(page: Page, call: Call, handle: (route: Route) => Promise<void>) {
	const [method, start = ''] = call.split(' ');
	const matches = ({ pathname, search }: URL) =>
		(pathname + search).startsWith(start) && !search.includes('dry_run');

	let isOn = true;
	await page.route(matches, async (route) => {
		if (!isOn || route.request().method() !== method) return route.fallback();
		// The page may be gone by the time of the response.
		await handle(route).catch(() => undefined);
	});
	return () => void (isOn = false);
}

/** The server applies the requests, but the connection breaks before their responses. */
export const loseResponses = (page: Page, call: Call) =>
	intercept(page, call, async (route) => {
		await route.fetch();
		await route.abort('connectionreset');
	});

/** The server applies the requests, but a proxy gives up on them. */
export const timeOutInProxy = (page: Page, call: Call) =>
	intercept(page, call, async (route) => {
		await route.fetch();
		await route.fulfill({ status: 504, contentType: 'text/html', body: '<h1>Timeout</h1>' });
	});

/** The requests do not reach the server. */
export const dropRequests = (page: Page, call: Call) =>
	intercept(page, call, (route) => route.abort('connectionreset'));

/** The server applies the requests, but their responses wait for `release`. */
export async function holdResponses(page: Page, call: Call) {
	let release = () => {};
	const released = new Promise<void>((resolve) => (release = resolve));
	const held = { count: 0, release };

	await intercept(page, call, async (route) => {
		const response = await route.fetch();
		held.count += 1;
		await released;
		await route.fulfill({ response });
	});
	return held;
}

/** Counts the requests, and lets them pass. */
export async function countRequests(page: Page, call: Call) {
	const sent = { count: 0 };
	await intercept(page, call, (route) => {
		sent.count += 1;
		return route.fallback();
	});
	return sent;
}

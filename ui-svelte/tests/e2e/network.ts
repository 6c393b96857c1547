// Loses, delays and counts the requests of a page.

import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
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

/** The server gets each request twice, as from a browser whose connection has broken. */
export async function resendRequests(page: Page, call: Call) {
	const answered = { count: 0 };
	const heal = await intercept(page, call, async (route) => {
		await route.fetch();
		await route.fulfill({ response: await route.fetch() });
		answered.count += 1;
	});
	return { answered, heal };
}

/** Relays connections to `url`, and breaks the first one that gets a response to `call`. */
export async function breakOnce(url: string, call: Call) {
	const sockets = new Set<Socket>();
	const sent = { count: 0 };

	const relay = createServer((browser) => {
		const server = connect(Number(new URL(url).port), '127.0.0.1');
		let breaks = false;
		browser.on('data', (data) => {
			if (String(data).startsWith(call)) breaks = ++sent.count === 1;
			server.write(data);
		});
		server.on('data', (data) => (breaks ? browser.destroy() : browser.write(data)));

		for (const socket of [browser, server]) {
			sockets.add(socket);
			socket.on('error', () => undefined);
			socket.on('close', () => [browser, server].forEach((end) => end.destroy()));
		}
	});
	await new Promise<void>((listening) => relay.listen(0, '127.0.0.1', listening));

	return {
		url: `http://127.0.0.1:${(relay.address() as AddressInfo).port}`,
		sent,
		close() {
			relay.close();
			for (const socket of sockets) socket.destroy();
		}
	};
}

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

// Calls Axon's HTTP API, and fails over to the next node. Needs only `fetch`.

import { setTimeout as sleep } from 'node:timers/promises';

const LOCAL = 'http://127.0.0.1:9000,http://127.0.0.1:9010,http://127.0.0.1:9020';
const token = process.env.AXON_TOKEN;

/** The first node is used until it fails. */
export const nodes = (process.env.AXON_URLS ?? LOCAL).split(',');
export const credentials: Record<string, string> = token
	? { authorization: `Bearer ${token}` }
	: {};

export function nextNode(): void {
	nodes.push(...nodes.splice(0, 1));
}

/** An error that another attempt would not change. */
export class Problem extends Error {
	code: string;

	constructor(document: { error: string; code: string }) {
		super(document.error);
		this.code = document.code;
	}
}

/** Sends a string as it is, and an object as JSON. Returns the JSON of the response. */
export async function call<T>(
	method: string,
	path: string,
	body?: string | object,
	idempotencyKey: string = crypto.randomUUID()
): Promise<T> {
	const headers = new Headers({ ...credentials, accept: 'application/json' });

	// All attempts have the same key, so a write is applied once.
	if (method !== 'GET') headers.set('idempotency-key', idempotencyKey);

	if (typeof body === 'object') {
		headers.set('content-type', 'application/json');
		body = JSON.stringify(body);
	}

	const deadline = Date.now() + 60_000;
	let cause: unknown;
	while (Date.now() < deadline) {
		try {
			const signal = AbortSignal.timeout(15_000);
			const response = await fetch(nodes[0] + path, { method, headers, body, signal });
			const document = await response.json();
			if (response.ok) return document;
			if (![429, 503, 504].includes(response.status)) throw new Problem(document);
			cause = document;
		} catch (error) {
			if (error instanceof Problem) throw error;

			// The node is down, its certificate is not trusted, or the response was lost.
			cause = error;
		}

		nextNode();
		await sleep(200);
	}

	throw new Error('no node is available; a write may have been applied', { cause });
}

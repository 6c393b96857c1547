import { afterEach, describe, expect, it, vi } from 'vitest';
import { serverResponds, ApiError, onDenied, percentEncode, raw, request, url } from './client';

const fetched = vi.fn<typeof fetch>();

function answer(status: number, body: unknown, headers: Record<string, string> = {}): void {
	vi.stubGlobal('fetch', fetched);
	const text = typeof body === 'string' ? body : JSON.stringify(body);
	fetched.mockResolvedValueOnce(new Response(text, { status, headers }));
}

/** Makes the next request hang until it is aborted. */
function hang(): void {
	vi.stubGlobal('fetch', fetched);
	fetched.mockImplementationOnce(
		(_, init) =>
			new Promise((_, reject) => {
				const signal = init?.signal;
				signal?.addEventListener('abort', () => reject(signal.reason));
			})
	);
}

async function failure(request: Promise<unknown>): Promise<ApiError> {
	const error: unknown = await request.then(
		() => null,
		(reason: unknown) => reason
	);
	expect(error).toBeInstanceOf(ApiError);
	return error as ApiError;
}

afterEach(() => {
	vi.unstubAllGlobals();
	vi.useRealTimers();
	fetched.mockReset();
});

describe('url', () => {
	it('percent-encodes bytes and leaves out absent values', () => {
		const key = new Uint8Array([0x61, 0x2f, 0x00, 0xff, 0x2b, 0x20]);
		expect(percentEncode(key)).toBe('a%2F%00%FF%2B%20');
		expect(url('/x', { prefix: key, limit: 0, node: undefined, q: null, reverse: false })).toBe(
			'/x?prefix=a%2F%00%FF%2B%20&limit=0&reverse=false'
		);
		expect(url('/x')).toBe('/x');
	});
});

describe('a request', () => {
	it('sends JSON', async () => {
		answer(200, { id: 7 });
		expect(await request('POST', '/x', { json: { a: 1 } })).toEqual({ id: 7 });
		const [address, init] = fetched.mock.calls[0] ?? [];
		const headers = new Headers(init?.headers);
		expect(address).toBe('/x');
		expect(init?.body).toBe('{"a":1}');
		expect(headers.get('content-type')).toBe('application/json');
	});

	it('accepts an empty response', async () => {
		answer(200, '');
		expect(await request('GET', '/x')).toBeUndefined();
	});
});

describe('a failure', () => {
	const noQuorum = {
		type: 'about:blank',
		title: 'No quorum',
		status: 503,
		error: '1 of 3 voters is reachable, 2 are needed',
		code: 'no_quorum',
		retryable: true,
		outcome: 'not_applied',
		details: { alive: 1, needed: 2 }
	};

	it('has all fields of the problem document', async () => {
		answer(503, noQuorum, { 'x-request-id': 'abc-1', 'retry-after': '2' });
		expect(await failure(raw('PUT', '/x'))).toMatchObject({
			message: '1 of 3 voters is reachable, 2 are needed',
			status: 503,
			code: 'no_quorum',
			retryable: true,
			outcome: 'not_applied',
			details: { alive: 1, needed: 2 },
			requestId: 'abc-1',
			retryAfterMs: 2_000
		});
	});

	it('of a read has no outcome', async () => {
		answer(503, noQuorum);
		expect((await failure(raw('GET', '/x'))).outcome).toBeNull();
	});

	it('has the status when the body is not a problem document', async () => {
		answer(502, '<html>Bad gateway</html>');
		expect(await failure(raw('GET', '/x'))).toMatchObject({ status: 502, code: 'http' });
	});

	it('of the connection has an unknown outcome for writes, and none for reads', async () => {
		for (const [method, outcome] of [
			['PUT', 'unknown'],
			['GET', null]
		] as const) {
			vi.stubGlobal('fetch', fetched);
			fetched.mockRejectedValueOnce(new TypeError('Failed to fetch'));
			expect(await failure(raw(method, '/x'))).toMatchObject({
				status: 0,
				code: 'unreachable',
				retryable: outcome === null,
				outcome
			});
		}
	});

	it('is a timeout when there is no response in time', async () => {
		vi.useFakeTimers();
		hang();
		const failed = failure(raw('DELETE', '/x', { timeoutMs: 1_500 }));
		await vi.advanceTimersByTimeAsync(1_500);
		expect(await failed).toMatchObject({
			code: 'timeout',
			outcome: 'unknown',
			message: 'No response within 1.5 s.'
		});
	});

	it('is an AbortError when the caller aborts the request', async () => {
		hang();
		const cancel = new AbortController();
		const response = raw('GET', '/x', { signal: cancel.signal });
		cancel.abort();
		await expect(response).rejects.toMatchObject({ name: 'AbortError' });
	});

	it('of an incomplete body is one of the connection', async () => {
		vi.stubGlobal('fetch', fetched);
		const broken = new ReadableStream({ pull: (body) => body.error(new TypeError('network')) });
		fetched.mockResolvedValueOnce(new Response(broken));
		expect((await failure(request('GET', '/x'))).code).toBe('unreachable');
	});

	it('without a valid token notifies the subscribers', async () => {
		const listener = vi.fn();
		const end = onDenied(listener);
		answer(401, { code: 'unauthorized', error: 'show the token' });
		await failure(raw('GET', '/x'));
		end();
		answer(401, { code: 'unauthorized', error: 'show the token' });
		await failure(raw('GET', '/x'));
		expect(listener).toHaveBeenCalledTimes(1);
	});
});

describe('serverResponds', () => {
	it('is true for any response, also for an error', async () => {
		answer(200, {});
		expect(await serverResponds()).toBe(true);
		answer(401, { code: 'unauthorized', error: 'show the token' });
		expect(await serverResponds()).toBe(true);
		fetched.mockRejectedValueOnce(new TypeError('Failed to fetch'));
		expect(await serverResponds()).toBe(false);
	});
});

it.each(['/v1/tokens/ada/..', '/v1/tokens/../users', '/v1/roles/.'])(
	'does not send %s, which a browser would turn into another path',
	async (path) => {
		answer(200, {});
		const error = await failure(request('DELETE', path));
		expect([error.code, error.outcome]).toEqual(['no_path', 'not_applied']);
		expect(fetched).not.toHaveBeenCalled();
	}
);

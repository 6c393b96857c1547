// The only module that calls fetch. Every failure becomes an ApiError, which tells whether a retry can
// help and whether the request was applied.

import { ROOT, token } from './credentials';
import type { Problem } from './types';

export type Outcome = 'not_applied' | 'unknown' | null;
export type Method = 'GET' | 'HEAD' | 'PUT' | 'POST' | 'PATCH' | 'DELETE';

/** Absent values are left out; bytes are percent-encoded. */
export type Query = Record<string, string | number | boolean | Uint8Array | null | undefined>;

export interface RequestOptions {
	query?: Query | undefined;
	json?: unknown;
	body?: BodyInit | undefined;
	headers?: Record<string, string> | undefined;
	timeoutMs?: number | undefined;
	signal?: AbortSignal | undefined;
}

export interface Failure {
	status: number;
	code: string;
	message: string;
	retryable?: boolean;
	outcome?: Outcome;
	details?: Record<string, unknown>;
	requestId?: string | null;
	retryAfterMs?: number | null;
	cause?: unknown;
}

export class ApiError extends Error {
	/** The HTTP status; 0: there was no response. */
	readonly status: number;
	readonly code: string;
	readonly retryable: boolean;
	/** Whether a write was applied; null: it was a read. */
	readonly outcome: Outcome;
	readonly details: Record<string, unknown>;
	readonly requestId: string | null;
	readonly retryAfterMs: number | null;

	constructor(failure: Failure) {
		super(failure.message, { cause: failure.cause });
		this.name = 'ApiError';
		this.status = failure.status;
		this.code = failure.code;
		this.retryable = failure.retryable ?? false;
		this.outcome = failure.outcome ?? null;
		this.details = failure.details ?? {};
		this.requestId = failure.requestId ?? null;
		this.retryAfterMs = failure.retryAfterMs ?? null;
	}
}

/** Returns the message of a caught error. */
export const messageOf = (error: unknown) =>
	error instanceof Error ? error.message : String(error);

const TIMEOUT_MS = 10_000;
const UNRESERVED = /[A-Za-z0-9\-._~]/;
/** A browser removes these segments from a path, and would then request something else. */
const DOT_SEGMENT = /\/\.\.?(\/|$)/;

/** Percent-encodes all bytes except the unreserved ones, slashes included. */
export function percentEncode(bytes: Uint8Array): string {
	let encoded = '';
	for (const byte of bytes) {
		const character = String.fromCharCode(byte);
		encoded += UNRESERVED.test(character)
			? character
			: `%${byte.toString(16).toUpperCase().padStart(2, '0')}`;
	}
	return encoded;
}

/** Returns the URL of a path of the API. */
export function url(path: string, query: Query = {}): string {
	const params: string[] = [];
	for (const [name, value] of Object.entries(query)) {
		if (value === null || value === undefined) continue;
		const encoded =
			typeof value === 'object' ? percentEncode(value) : encodeURIComponent(String(value));
		params.push(`${encodeURIComponent(name)}=${encoded}`);
	}
	return ROOT + (params.length === 0 ? path : `${path}?${params.join('&')}`);
}

const denials = new Set<() => void>();

/** Calls `listener` for each response with the status 401 or 403. Returns a function that unsubscribes. */
export function onDenied(listener: () => void): () => void {
	denials.add(listener);
	return () => denials.delete(listener);
}

/** Sends a request and returns its response; throws an ApiError unless it succeeds. */
export async function raw(
	method: Method,
	path: string,
	options: RequestOptions = {}
): Promise<Response> {
	if (DOT_SEGMENT.test(path)) {
		const message = 'A name cannot be "." or "..".';
		const outcome = isWrite(method) ? 'not_applied' : null;
		throw new ApiError({ status: 0, code: 'no_path', message, outcome });
	}

	// If the connection breaks, the browser sends the request again. The server must recognize that.
	const headers = headersOf(options);
	if (isWrite(method) && !headers.has('idempotency-key')) {
		headers.set('x-axon-attempt', randomId());
	}

	const deadline = new AbortController();
	const timeoutMs = options.timeoutMs ?? TIMEOUT_MS;
	const timer = Number.isFinite(timeoutMs)
		? setTimeout(() => deadline.abort(), timeoutMs)
		: undefined;
	const signals = options.signal ? [deadline.signal, options.signal] : [deadline.signal];
	try {
		const response = await fetch(url(path, options.query), {
			method,
			headers,
			body: options.json === undefined ? (options.body ?? null) : JSON.stringify(options.json),
			signal: AbortSignal.any(signals),
			cache: 'no-store'
		});
		if (!response.ok) throw await problemOf(response, isWrite(method));
		return response;
	} catch (error) {
		if (error instanceof ApiError || options.signal?.aborted) throw error;
		throw noResponse(method, error, deadline.signal.aborted ? timeoutMs : null);
	} finally {
		clearTimeout(timer);
	}
}

/** Sends a request and returns the JSON of its response; undefined when the body is empty. */
export async function request<T>(
	method: Method,
	path: string,
	options: RequestOptions = {}
): Promise<T> {
	const response = await raw(method, path, options);
	return parse<T>(method, response);
}

/** Parses the JSON of a response. An incomplete body is an ApiError. */
export async function parse<T>(method: Method, response: Response): Promise<T> {
	try {
		const text = await response.text();
		return (text === '' ? undefined : JSON.parse(text)) as T;
	} catch (error) {
		throw noResponse(method, error, null);
	}
}

/** Awaits the reading of a response's body. A connection that breaks meanwhile is an ApiError. */
export async function received<T>(reading: Promise<T>): Promise<T> {
	try {
		return await reading;
	} catch (cause) {
		if (!(cause instanceof TypeError)) throw cause;
		const message = 'The connection was lost before the response was complete.';
		throw new ApiError({ status: 0, code: 'unreachable', message, retryable: true, cause });
	}
}

/** Whether the server responds at all, even with an error. */
export async function serverResponds(): Promise<boolean> {
	try {
		await raw('GET', '/v1/me', { timeoutMs: 2_000 });
		return true;
	} catch (error) {
		return error instanceof ApiError && error.status !== 0;
	}
}

function isWrite(method: Method): boolean {
	return method !== 'GET' && method !== 'HEAD';
}

/** Returns the headers of a request, with the user's token. */
export function headersOf(options: RequestOptions): Headers {
	const headers = new Headers(options.headers);
	const bearer = token.get();
	if (bearer !== null) headers.set('authorization', `Bearer ${bearer}`);
	if (options.json !== undefined) headers.set('content-type', 'application/json');
	return headers;
}

function noResponse(method: Method, cause: unknown, timeoutMs: number | null): ApiError {
	const timedOut = timeoutMs !== null;
	const seconds = (timeoutMs ?? 0) / 1000;
	return new ApiError({
		status: 0,
		code: timedOut ? 'timeout' : 'unreachable',
		message: timedOut ? `No response within ${seconds} s.` : 'The server is not responding.',
		// A request without a response may have been applied.
		retryable: !isWrite(method),
		outcome: isWrite(method) ? 'unknown' : null,
		cause
	});
}

/** Converts an error response to an ApiError. `write`: whether the request was a write. */
export async function problemOf(response: Response, write: boolean): Promise<ApiError> {
	if ([401, 403].includes(response.status)) for (const listener of denials) listener();
	const problem = await readProblem(response);
	const seconds = Number(response.headers.get('retry-after') ?? Number.NaN);
	// A proxy that fails does not know what has become of the request.
	const outcome = problem.outcome ?? (response.status >= 500 ? 'unknown' : 'not_applied');
	return new ApiError({
		status: response.status,
		code: problem.code ?? 'http',
		message: problem.error ?? `HTTP ${response.status} ${response.statusText}`.trim(),
		retryable: problem.retryable ?? false,
		outcome: write ? outcome : null,
		details: problem.details ?? {},
		requestId: response.headers.get('x-request-id'),
		retryAfterMs: Number.isFinite(seconds) ? seconds * 1000 : null
	});
}

/** A proxy between the page and the server may respond with something else than a problem document. */
async function readProblem(response: Response): Promise<Partial<Problem>> {
	try {
		const body: unknown = await response.json();
		return typeof body === 'object' && body !== null ? (body as Partial<Problem>) : {};
	} catch {
		return {};
	}
}

/** Returns 128 random bits in hexadecimal. */
export function randomId(): string {
	// `randomUUID` exists only on secure origins, and the server may be served over plain HTTP.
	const random = crypto.getRandomValues(new Uint8Array(16));
	return Array.from(random, (byte) => byte.toString(16).padStart(2, '0')).join('');
}

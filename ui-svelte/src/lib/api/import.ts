// Import. The server parses the lines of an export, and decides what each of them does.

import { request } from './client';
import type { Encoding } from './types';

/** The most lines of a request, not counting blank ones. */
export const LINES_MAX = 512;
/** The most bytes of a request, unless it has a single line. */
export const BYTES_MAX = 1 << 20;

/** Whose items the lines are. */
export type ImportFormat = 'axon' | 'etcd' | 'consul';

/** Consecutive lines of a file. */
export interface Batch {
	lines: Blob;
	/** The number of the first one in the file, from 1. The server's errors count from it. */
	firstLine: number;
	format?: ImportFormat;
}

/** What the lines have done, or would do. */
export interface Imported {
	revision: number;
	created: number;
	overwritten: number;
	unchanged: number;
	/** The number of lines that are left out because they have a lease, or have expired. */
	skipped: number;
	/** The keys of the other lines. Unchanged ones are not written. */
	keys: {
		key: string;
		key_encoding?: Encoding;
		action: 'create' | 'overwrite' | 'unchanged';
		/** Whether the new value is not text. */
		binary?: boolean;
	}[];
}

const HEADERS = { 'content-type': 'application/x-ndjson' };
const TIMEOUT_MS = 60_000;

const queryOf = ({ firstLine, format }: Batch) => ({
	first_line: firstLine,
	from_etcd: format === 'etcd' || undefined,
	from_consul: format === 'consul' || undefined
});

/** Checks lines without writing them. */
export const planImport = (batch: Batch) =>
	request<Imported>('POST', '/v1/import', {
		query: { dry_run: true, ...queryOf(batch) },
		body: batch.lines,
		headers: HEADERS,
		timeoutMs: TIMEOUT_MS
	});

/** Imports lines in one transaction. */
export const applyImport = (batch: Batch, idempotencyKey: string) =>
	request<Imported>('POST', '/v1/import', {
		query: queryOf(batch),
		body: batch.lines,
		headers: { ...HEADERS, 'idempotency-key': idempotencyKey },
		timeoutMs: TIMEOUT_MS
	});

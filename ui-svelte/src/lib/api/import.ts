// Import. The server parses the lines of an export, and decides what each of them does.

import { request } from './client';
import type { Encoding } from './types';

/** The most lines of a request. */
export const LINES_MAX = 512;
/** The most bytes of a request, unless it has a single line. */
export const BYTES_MAX = 1 << 20;

/** Consecutive lines of a file. */
export interface Batch {
	lines: Blob;
	/** The number of the first one in the file, from 1. The server's errors count from it. */
	firstLine: number;
	/** Whether they are the key-values that etcdctl prints. */
	fromEtcd?: boolean | undefined;
}

/** What the lines have done, or would do. */
export interface Imported {
	revision: number;
	created: number;
	overwritten: number;
	unchanged: number;
	/** The number of lines that are left out because they have a lease, or have expired. */
	skipped: number;
	/** The keys that are written. */
	keys: { key: string; key_encoding?: Encoding; action: 'create' | 'overwrite' | 'unchanged' }[];
}

const HEADERS = { 'content-type': 'application/x-ndjson' };
const TIMEOUT_MS = 60_000;

/** Checks lines without writing them. */
export const planImport = ({ lines, firstLine, fromEtcd }: Batch) =>
	request<Imported>('POST', '/v1/import', {
		query: { dry_run: true, first_line: firstLine, from_etcd: fromEtcd },
		body: lines,
		headers: HEADERS,
		timeoutMs: TIMEOUT_MS
	});

/** Imports lines in one transaction. */
export const applyImport = ({ lines, firstLine, fromEtcd }: Batch, idempotencyKey: string) =>
	request<Imported>('POST', '/v1/import', {
		query: { first_line: firstLine, from_etcd: fromEtcd },
		body: lines,
		headers: { ...HEADERS, 'idempotency-key': idempotencyKey },
		timeoutMs: TIMEOUT_MS
	});

/** Texts for failed requests. */
import { bytes } from '$lib/format/bytes';
import { count, plural } from '$lib/format/count';
import { SIZE } from '$lib/format/exact';
import { sentence } from '$lib/format/sentence';
import { keyLabel } from '$lib/keys/shorten';
import { decodeText } from './base64';
import { ApiError, messageOf } from './client';

export interface ProblemText {
	readonly title: string;
	readonly text: string;
}

/** The causes that a title names, by error code. */
const CAUSES: Record<string, string> = {
	no_quorum: 'no quorum',
	no_leader: 'no leader',
	too_large: 'too large',
	compacted: 'the revision was compacted',
	disk_full: 'the disk is full',
	migrating: 'the cluster follows etcd',
	quota_exceeded: 'quota exceeded'
};

const number = (value: unknown) => (typeof value === 'number' ? value : null);

/** Returns a title and a sentence for an error. `what` is what failed: `The key was not saved`. */
export function problemText(error: unknown, what: string): ProblemText {
	if (!(error instanceof ApiError)) return { title: what, text: messageOf(error) };
	const { code, details, message } = error;
	const title = code in CAUSES ? `${what}: ${CAUSES[code]}` : what;
	const limit = number(details['limit']);
	const thing = details['what'];
	if (code === 'quota_exceeded' && limit !== null)
		return { title, text: quotaText(details, limit) };
	if (code !== 'too_large' || limit === null || typeof thing !== 'string') {
		return { title, text: sentence(/[.!?]$/.test(message) ? message : `${message}.`) };
	}
	const got = number(details['got']);
	const size = got === null ? 'is over' : `has ${count(got)} bytes, over`;
	const line = number(details['line']);
	const where = line === null ? '' : ` in line ${line}`;
	return {
		title,
		text: `The ${thing.replaceAll('_', ' ')}${where} ${size} the limit of ${count(limit)} bytes (${bytes(limit)}).`
	};
}

/** Names the quota that a write would exceed, and its limit. */
function quotaText(details: ApiError['details'], limit: number): string {
	const encoding = details['key_encoding'] === 'base64' ? 'base64' : undefined;
	const prefix = decodeText(String(details['prefix'] ?? ''), encoding);

	const scope = prefix.length === 0 ? 'The store' : `The prefix ${keyLabel(prefix)}`;
	const amount = details['what'] === 'keys' ? plural(limit, 'key') : SIZE.format(limit);
	return `${scope} is limited to ${amount}. Delete keys, or ask an operator to raise the quota.`;
}

/** Whether it is unknown if the write was applied. */
export function isUnknown(error: unknown): boolean {
	return error instanceof ApiError && error.outcome === 'unknown';
}

/** Whether a precondition of the write failed. */
export function isConflict(error: unknown): boolean {
	return error instanceof ApiError && error.code === 'precondition_failed';
}

/** Whether the requested revision is no longer in the history. */
export function isCompacted(error: unknown): error is ApiError {
	return error instanceof ApiError && error.code === 'compacted';
}

/** Whether this page itself aborted the request. */
export function isAborted(error: unknown): boolean {
	return error instanceof DOMException && error.name === 'AbortError';
}

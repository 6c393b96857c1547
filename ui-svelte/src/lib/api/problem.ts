/** Texts for failed requests. */
import { bytes } from '$lib/format/bytes';
import { count } from '$lib/format/count';
import { ApiError } from './client';

export interface ProblemText {
	readonly title: string;
	readonly text: string;
}

const number = (value: unknown) => (typeof value === 'number' ? value : null);

/** Returns a title and a sentence for an error. `what` is what failed: `The key was not saved`. */
export function problemText(error: unknown, what: string): ProblemText {
	if (!(error instanceof ApiError)) return { title: what, text: String(error) };
	const { code, details, message } = error;
	const limit = number(details['limit']);
	switch (code) {
		case 'no_quorum':
			return { title: `${what}: no quorum`, text: sentence(message) };
		case 'no_leader':
			return { title: `${what}: no leader`, text: sentence(message) };
		case 'too_large': {
			const got = number(details['got']);
			if (limit === null) return { title: `${what}: too large`, text: sentence(message) };
			const thing = typeof details['what'] === 'string' ? details['what'] : 'request';
			const size = got === null ? 'is over' : `has ${count(got)} bytes, over`;
			const text = `The ${thing} ${size} the limit of ${count(limit)} bytes (${bytes(limit)}).`;
			return { title: `${what}: too large`, text };
		}
		case 'compacted':
			return { title: `${what}: the revision was compacted`, text: sentence(message) };
		case 'disk_full':
			return { title: `${what}: the disk is full`, text: sentence(message) };
		default:
			return { title: what, text: sentence(message) };
	}
}

/** Whether it is unknown if the write was applied. */
export function isUnknown(error: unknown): boolean {
	return error instanceof ApiError && error.outcome === 'unknown';
}

/** Whether a precondition of the write failed. */
export function isConflict(error: unknown): boolean {
	return error instanceof ApiError && error.code === 'precondition_failed';
}

/** Whether this page itself aborted the request. */
export function isAborted(error: unknown): boolean {
	return error instanceof DOMException && error.name === 'AbortError';
}

function sentence(message: string): string {
	const first = message.charAt(0).toUpperCase() + message.slice(1);
	return /[.!?]$/.test(first) ? first : `${first}.`;
}

// The times of revisions.

import { request } from './client';

export interface RevisionTime {
	readonly revision: number;
	/** Null for the revision of a new, empty store. */
	readonly time: number | null;
}

/** Looks up a revision, or the one that the store had at a time. Works without a quorum. */
export const getRevision = (query: { time: number } | { revision: number }, signal?: AbortSignal) =>
	request<RevisionTime>('GET', '/v1/revision', {
		query: { ...query, consistency: 'local' },
		signal
	});

/** Returns when a revision was written; null if that is not known. */
export const timeOf = (revision: number): Promise<number | null> =>
	getRevision({ revision }).then(
		({ time }) => time,
		() => null
	);

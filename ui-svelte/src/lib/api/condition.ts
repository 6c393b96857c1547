// Conditional writes of users, roles and quotas.

import { isConflict } from './problem';
import { ApiError } from './client';

/** What a write is to replace: something as it was listed, or null if it must create. */
export type Replaced = { etag: string } | null;

/** Sends a write with the headers with which the server refuses to replace anything else. */
export async function replace(
	kind: 'user' | 'role' | 'quota',
	replaced: Replaced,
	send: (headers: Record<string, string>) => Promise<unknown>
): Promise<void> {
	try {
		await send(replaced === null ? { 'if-none-match': '*' } : { 'if-match': replaced.etag });
	} catch (error) {
		if (!isConflict(error)) throw error;
		const message = `The ${kind} has changed since you opened it. Reopen it to see the current version.`;
		throw new ApiError({
			status: 412,
			code: 'precondition_failed',
			message,
			outcome: 'not_applied'
		});
	}
}

// Conditional writes of users, roles and quotas.

/** What a write is to replace: something as it was listed, or null if it must create. */
export type Replaced = { etag: string } | null;

/** Returns the headers with which the server refuses to replace anything else. */
export function condition(replaced: Replaced): Record<string, string> {
	return replaced === null ? { 'if-none-match': '*' } : { 'if-match': replaced.etag };
}

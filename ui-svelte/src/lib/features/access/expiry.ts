// When named tokens expire. Pure functions.

import type { Token } from '$lib/api/access';
import { plural } from '$lib/format/count';

export type NamedToken = Token & {
	name: string;
	/** When the token that this one has replaced expires. */
	previousExpires?: number | null | undefined;
};

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const WARNING_MS = 14 * DAY_MS;

export const idOf = ({ user, name }: Pick<NamedToken, 'user' | 'name'>) => `${user}/${name}`;

const end = ({ expires }: Token) => expires ?? Number.MAX_SAFE_INTEGER;

/** Returns the named tokens that no rotation has replaced. The next to expire is first. */
export function currentTokens(tokens: readonly Token[]): NamedToken[] {
	const named = tokens.filter((token): token is NamedToken => token.name !== null);
	const oldestFirst = named.sort((a, b) => a.created - b.created || end(a) - end(b));

	const newest = new Map<string, NamedToken>();
	for (const token of oldestFirst) {
		newest.set(idOf(token), { ...token, previousExpires: newest.get(idOf(token))?.expires });
	}

	return [...newest.values()].sort((a, b) => end(a) - end(b));
}

/** Returns `expires in 3 days` or `has expired`; null while it is too early to warn. */
export function expiryWarning({ created, expires }: Token, now: number): string | null {
	if (expires === null) return null;
	const left = expires - now;

	// A token for a week would otherwise warn from its first day.
	if (left > Math.min(WARNING_MS, (expires - created) / 3)) return null;

	if (left <= 0) return 'has expired';
	if (left < HOUR_MS) return 'expires within an hour';
	if (left < 2 * DAY_MS) return `expires in ${plural(Math.floor(left / HOUR_MS), 'hour')}`;
	return `expires in ${plural(Math.floor(left / DAY_MS), 'day')}`;
}

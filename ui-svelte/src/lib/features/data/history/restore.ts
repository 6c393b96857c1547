/** Restores a version of a key as `axon cp KEY KEY --at REV` does: with the expiry that it had. */
import { ApiError } from '$lib/api/client';
import { expires, newIdempotencyKey, putKey, type Entry, type PutOptions } from '$lib/api/kv';
import { isConflict } from '$lib/api/problem';
import { count } from '$lib/format/count';
import { keyLabel } from '$lib/keys/shorten';
import { clock } from '$lib/live/clock.svelte';
import type { Deed } from '$lib/state/action.svelte';
import { offerUndo } from './undo';

const COPY_INSTEAD = 'To restore the value, copy it and save it to the key.';

export function hasSameExpiry(old: Entry, now: Entry | null): boolean {
	return old.lease === (now?.lease ?? null) && old.expires_at === now?.expires_at;
}

/** Says when the key will expire once the version `old` is restored. */
export function describeExpiry({ lease, expires_at }: Entry): string {
	if (lease !== null) {
		return `That version was attached to lease ${lease}. The key will be deleted when that lease ends.`;
	}
	return expires_at === undefined
		? 'That version was permanent, so the key will no longer expire.'
		: 'That version had a time to live. The key will be deleted at its original expiry time.';
}

function expiryOptions(old: Entry, now: Entry | null): PutOptions {
	// Unlike attaching a lease, keeping it needs no permission to use it.
	if (hasSameExpiry(old, now)) return {};
	if (old.expires_at !== undefined) return { expires_at: old.expires_at };

	// A time to live of 0 makes the key permanent.
	return old.lease === null ? { ttl: 0 } : { lease: old.lease };
}

export const deedOf = ({ key, version }: Entry): Deed => ({
	subject: `Version ${count(version)} of ${keyLabel(key)}`,
	verb: 'restored'
});

/** Words the rejections that are particular to a restore. */
function explained(error: unknown): unknown {
	if (isConflict(error)) return new Error('The key has changed. Review its latest version.');
	if (error instanceof ApiError && error.code === 'lease_not_found') {
		return new Error(`The lease of that version has ended. ${COPY_INSTEAD}`);
	}
	return error;
}

/** Restores the version `old` if `now` (null: deleted) is still the latest, and offers an undo. */
export async function restore(old: Entry, now: Entry | null, onchanged: () => void): Promise<void> {
	const { key } = old;
	if (old.expires_at !== undefined && old.expires_at <= clock.now) {
		throw new Error(`That version has expired. ${COPY_INSTEAD}`);
	}

	const options: PutOptions = {
		...expiryOptions(old, now),
		...(now === null ? { ifNoneMatch: '*' } : { ifMatch: now.mod_revision }),
		idempotencyKey: newIdempotencyKey()
	};

	try {
		const { revision } = await putKey(key, old.value ?? new Uint8Array(), options);
		const losesExpiry = !expires(old) && expires(now);
		const text = `Reverted to version ${count(old.version)}${losesExpiry ? ', which does not expire' : ''}`;
		offerUndo({ title: `Restored ${keyLabel(key)}`, text }, { key, revision }, onchanged);
	} catch (error) {
		throw explained(error);
	} finally {
		onchanged();
	}
}

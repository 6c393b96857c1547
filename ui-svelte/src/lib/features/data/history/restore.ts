/** Restores a version of a key as `axon cp KEY KEY --at REV` does: with the lease that it had. */
import { ApiError } from '$lib/api/client';
import { newIdempotencyKey, putKey, type Entry, type PutOptions } from '$lib/api/kv';
import { isConflict, isUnknown, problemText } from '$lib/api/problem';
import { count } from '$lib/format/count';
import { keyLabel } from '$lib/keys/shorten';
import { toasts } from '$lib/ui/toasts.svelte';
import { offerUndo } from './undo';

function leaseOptions(old: Entry, now: Entry | null): PutOptions {
	// Unlike attaching a lease, keeping it needs no permission to use it.
	if (old.lease === now?.lease) return {};

	// A time to live of 0 detaches the key from its lease.
	return old.lease === null ? { ttl: 0 } : { lease: old.lease };
}

function failure(error: unknown): string {
	if (isConflict(error)) return 'The key was modified concurrently and was left unchanged.';
	if (isUnknown(error)) {
		return 'Outcome unknown: the key may have been restored. Check the key before you retry.';
	}
	if (error instanceof ApiError && error.code === 'lease_not_found') {
		return 'The lease of that version has ended. Copy the old value, and edit or create the key.';
	}
	return problemText(error, '').text;
}

/** Restores the version `old` if `now` (null: deleted) is still the latest, and shows the result. */
export async function restore(old: Entry, now: Entry | null, onchanged: () => void): Promise<void> {
	const { key } = old;
	const name = keyLabel(key);
	const options: PutOptions = {
		...leaseOptions(old, now),
		...(now === null ? { ifNoneMatch: '*' } : { ifMatch: now.mod_revision }),
		idempotencyKey: newIdempotencyKey()
	};

	try {
		const { revision } = await putKey(key, old.value ?? new Uint8Array(), options);
		const losesLease = old.lease === null && Boolean(now?.lease);
		const text = `To version ${count(old.version)}${losesLease ? ', which does not expire' : ''}`;
		offerUndo({ title: `Restored ${name}`, text }, { key, revision }, onchanged);
		onchanged();
	} catch (error) {
		toasts.add({ tone: 'crit', title: `${name} was not restored`, text: failure(error) });
		if (isConflict(error)) onchanged();
	}
}

/** Sets a key to an earlier version by compare-and-swap, with undo. */
import { ApiError } from '$lib/api/client';
import { deleteKey, newIdempotencyKey, putKey, type Entry } from '$lib/api/kv';
import { isConflict, isUnknown, problemText } from '$lib/api/problem';
import { display } from '$lib/format/key';
import type { Bytes } from '$lib/keys/range';
import { toasts } from '$lib/ui/toasts.svelte';

/** A version of a key with its whole value; null: the key is absent. */
export type KeyState = Pick<Entry, 'value' | 'mod_revision' | 'lease'> | null;

export const UNDO_MS = 10_000;

/**
 * Sets the key to `old` if `now` is still its state, and returns the new state. A key that exists keeps its
 * lease. A deleted one gets back the lease that it had, so that it does not outlive its owner.
 */
async function set(key: Bytes, old: KeyState, now: KeyState): Promise<KeyState> {
	const idempotencyKey = newIdempotencyKey();
	if (old === null) {
		if (now !== null) await deleteKey(key, { ifMatch: now.mod_revision, idempotencyKey });
		return null;
	}
	const condition =
		now === null
			? { ifNoneMatch: '*' as const, lease: old.lease ?? undefined }
			: { ifMatch: now.mod_revision };
	const value = old.value ?? new Uint8Array();
	const { revision } = await putKey(key, value, { ...condition, idempotencyKey });
	return { value, mod_revision: revision, lease: (now ?? old).lease };
}

function failure(error: unknown): string {
	if (isConflict(error)) return 'The key was modified concurrently and was left unchanged.';
	if (isUnknown(error)) {
		return 'Outcome unknown: the key may have been restored. Check the key before you retry.';
	}
	if (error instanceof ApiError && error.code === 'lease_not_found') {
		return 'The lease of the key has ended. Create the key again if it should exist without it.';
	}
	return problemText(error, '').text;
}

/** Restores an earlier version and shows the result, with an undo. `what`: `version 3`. */
export async function restore(
	key: Bytes,
	old: KeyState,
	now: KeyState,
	what: string,
	onchanged: () => void
): Promise<void> {
	const name = display(key).text;
	try {
		const restored = await set(key, old, now);
		toasts.add({
			tone: 'ok',
			title: `Restored ${name}`,
			text: `To ${what}`,
			timeoutMs: UNDO_MS,
			action: {
				label: 'Undo',
				run: () => void restore(key, now, restored, 'the previous value', onchanged)
			}
		});
		onchanged();
	} catch (error) {
		toasts.add({ tone: 'crit', title: `${name} was not restored`, text: failure(error) });
	}
}

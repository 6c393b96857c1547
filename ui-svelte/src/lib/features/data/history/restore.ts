/** Sets a key to an earlier state by compare-and-swap, with undo. */
import { deleteKey, newIdempotencyKey, putKey } from '$lib/api/kv';
import { isConflict, isUnknown, problemText } from '$lib/api/problem';
import { display } from '$lib/format/key';
import type { Bytes } from '$lib/keys/range';
import { toasts } from '$lib/ui/toasts.svelte';

/** The state of a key; a null `value`: it is absent. */
export interface KeyState {
	readonly value: Bytes | null;
	/** The revision that stored it; null: the key is absent. */
	readonly revision: number | null;
}

const UNDO_MS = 10_000;

/** Writes `value`, or deletes the key, if `now` is still its state. Returns the new state. */
async function set(key: Bytes, value: Bytes | null, now: KeyState): Promise<KeyState> {
	const idempotencyKey = newIdempotencyKey();
	const ifMatch = now.revision ?? undefined;
	if (value === null) {
		if (now.revision !== null) await deleteKey(key, { ifMatch, idempotencyKey });
		return { value: null, revision: null };
	}
	const ifNoneMatch = now.revision === null ? ('*' as const) : undefined;
	const { revision } = await putKey(key, value, { ifMatch, ifNoneMatch, idempotencyKey });
	return { value, revision };
}

/** Restores an earlier value and shows the result, with an undo. `what`: `version 3`. */
export async function restore(
	key: Bytes,
	value: Bytes | null,
	now: KeyState,
	what: string,
	onchanged: () => void
): Promise<void> {
	const name = display(key).text;
	try {
		const restored = await set(key, value, now);
		toasts.add({
			tone: 'ok',
			title: `Restored ${name}`,
			text: `To ${what}`,
			timeoutMs: UNDO_MS,
			action: {
				label: 'Undo',
				run: () => void restore(key, now.value, restored, 'the previous value', onchanged)
			}
		});
		onchanged();
	} catch (error) {
		const text = isConflict(error)
			? 'The key was modified concurrently and was left unchanged.'
			: isUnknown(error)
				? 'Outcome unknown: the key may have been restored. Check the key before you retry.'
				: problemText(error, '').text;
		toasts.add({ tone: 'crit', title: `${name} was not restored`, text });
	}
}

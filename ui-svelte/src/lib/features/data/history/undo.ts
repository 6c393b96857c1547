/** Reports a write with a button that undoes it. The server decides what an undo may change. */
import { problemText } from '$lib/api/problem';
import { applyUndo, type Skipped, type Undo } from '$lib/api/undo';
import { count, plural } from '$lib/format/count';
import type { Bytes } from '$lib/keys/range';
import { keyLabel } from '$lib/keys/shorten';
import { toasts, type Toast } from '$lib/ui/toasts.svelte';

const UNDO_MS = 10_000;

const SKIPPED = {
	changed: 'changed again later',
	linked: 'changed together with a key that was changed again',
	too_large: 'its revision is too large for one transaction',
	expired: 'it would have expired by now',
	lock: 'part of a lock'
};

/** The write of a single key. */
interface Write {
	key: Bytes;
	revision: number;
}

/** Says why an undo leaves a key as it is. */
export function skipText({ reason, user }: Skipped): string {
	return `Skipped: ${SKIPPED[reason]}${user ? ` by ${user}` : ''}`;
}

/** Names what applying a plan does: `Restore 3 keys`, `Delete 2 keys`, or both. */
export function actionText({ restore_count, delete_count }: Undo): string {
	const restored = restore_count - delete_count;
	if (delete_count === 0) return `Restore ${plural(restored, 'key')}`;
	if (restored === 0) return `Delete ${plural(delete_count, 'key')}`;
	return `Restore ${count(restored)} and delete ${plural(delete_count, 'key')}`;
}

/** Shows the toast of a write. `onundone` is called after its undo. */
export function offerUndo(toast: Omit<Toast, 'tone'>, write: Write, onundone: () => void): void {
	const action = { label: 'Undo', run: () => void undo(write, onundone) };
	toasts.add({ ...toast, tone: 'ok', timeoutMs: UNDO_MS, action });
}

async function undo({ key, revision }: Write, onundone: () => void): Promise<void> {
	const name = keyLabel(key);
	try {
		const undone = await applyUndo({ revision, keys: { key }, partial: false });
		const [skipped] = undone.skipped;
		if (skipped) {
			toasts.add({ tone: 'crit', title: `${name} was not restored`, text: skipText(skipped) });
			return;
		}

		const verb = undone.delete_count > 0 ? 'Deleted' : 'Restored';
		toasts.add({ tone: 'ok', title: `${verb} ${name}` });
		onundone();
	} catch (error) {
		const action = { label: 'Retry', run: () => void undo({ key, revision }, onundone) };
		toasts.add({
			tone: 'crit',
			...problemText(error, `The change to ${name} could not be undone`),
			action
		});
	}
}

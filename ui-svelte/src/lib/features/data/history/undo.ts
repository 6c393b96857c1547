/** Reports a write with a button that undoes it. The server decides what an undo may change. */
import { applyUndo, type Skipped, type Undo } from '$lib/api/undo';
import { count, plural } from '$lib/format/count';
import type { Bytes } from '$lib/keys/range';
import { keyLabel } from '$lib/keys/shorten';
import { Action } from '$lib/state/action.svelte';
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

/** Consecutive revisions. */
export interface Span {
	first: number;
	last: number;
}

/** Joins ascending revisions into spans. The revisions in between are those of other clients. */
export function spansOf(revisions: readonly number[]): Span[] {
	const spans: Span[] = [];
	for (const revision of revisions) {
		const previous = spans.at(-1);
		if (previous?.last === revision - 1) previous.last = revision;
		else spans.push({ first: revision, last: revision });
	}
	return spans;
}

/** Says what applying a plan would do. */
export function planText({ restore_count, delete_count, skipped_count }: Undo): string {
	const restored = restore_count - delete_count;
	const parts = [
		restored > 0 && `${plural(restored, 'key')} would be restored.`,
		delete_count > 0 &&
			`${plural(delete_count, 'key')} did not exist before, and would be deleted.`,
		skipped_count > 0 && `${plural(skipped_count, 'key')} would be skipped.`
	];
	const nothing =
		'There is nothing to undo: no selected change has left a key different from before.';
	return parts.filter(Boolean).join(' ') || nothing;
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
	const action = { label: 'Undo', run: () => void undo(new Action(), write, onundone) };
	toasts.add({ ...toast, tone: 'ok', timeoutMs: UNDO_MS, action });
}

async function undo(action: Action, write: Write, onundone: () => void): Promise<void> {
	const { key, revision } = write;
	const name = keyLabel(key);
	action.retry = () => void undo(action, write, onundone);

	await action.run({ subject: `The change to ${name}`, verb: 'undone' }, async () => {
		const undone = await applyUndo({ revision, keys: { key }, partial: false });
		const [skipped] = undone.skipped;
		if (skipped) {
			toasts.add({ tone: 'crit', title: `${name} was not restored`, text: skipText(skipped) });
			return;
		}
		toasts.add({
			tone: 'ok',
			title: `${undone.delete_count > 0 ? 'Deleted' : 'Restored'} ${name}`
		});
	});
	onundone();
}

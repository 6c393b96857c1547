/** Edits a field in all values of a prefix, in one transaction: all of them are changed, or none. */
import { getPage, keyFields, newIdempotencyKey, txn, valueFields } from '$lib/api/kv';
import { asText, toBytes } from '$lib/format/key';
import type { Bytes } from '$lib/keys/range';
import { locate, parsePath, withField } from './json-field';

/** The most keys that a transaction can change. */
export const CHANGES_MAX = 128;
/** The most keys that are read for a preview, and per page. */
const KEYS_MAX = 5_000;
const PAGE_KEYS = 500;

export interface FieldChange {
	readonly key: Bytes;
	/** The revision that the change is based on. */
	readonly revision: number;
	readonly before: string;
	readonly after: string;
}

export interface FieldPreview {
	readonly changes: readonly FieldChange[];
	/** Keys whose field already has the value. */
	readonly same: number;
	/** Keys whose value is no JSON with that field. */
	readonly without: number;
	/** Whether there are more keys than a transaction can change, or than are read. */
	readonly tooMany: boolean;
}

/** Returns what setting the field at `path` to `value`, which is JSON, would change. */
export async function previewField(
	prefix: Bytes,
	path: string,
	value: string,
	signal: AbortSignal
): Promise<FieldPreview> {
	const steps = parsePath(path);
	const changes: FieldChange[] = [];
	let [same, without, read] = [0, 0, 0];
	let cursor: string | undefined;
	do {
		const page = await getPage({ prefix, limit: PAGE_KEYS, cursor }, signal);
		for (const { key, value: stored, mod_revision: revision } of page.items) {
			const before = stored && asText(stored);
			const after = before && withField(before, steps, value);
			if (!before || !after) without += 1;
			else if (after === before) same += 1;
			else changes.push({ key, revision, before, after });
		}
		read += page.items.length;
		cursor = page.next ?? undefined;
	} while (cursor !== undefined && read < KEYS_MAX && changes.length <= CHANGES_MAX);
	const tooMany = cursor !== undefined || changes.length > CHANGES_MAX;
	return { changes, same, without, tooMany };
}

/** Returns the text of the field at `path`, for the preview. */
export function fieldText(text: string, path: string): string {
	const place = locate(text, parsePath(path));
	return place === null ? '' : text.slice(...place);
}

/** Applies the changes; null: one of the keys was changed since, and nothing was written. */
export async function applyChanges(changes: readonly FieldChange[]): Promise<number | null> {
	const response = await txn(
		{
			compare: changes.map(({ key, revision }) => ({
				...keyFields(key),
				target: 'mod_revision',
				op: '=',
				mod_revision: revision
			})),
			success: changes.map(({ key, after }) => ({
				put: { ...keyFields(key), ...valueFields(toBytes(after)), lease: 'keep' }
			}))
		},
		{ idempotencyKey: newIdempotencyKey() }
	);
	return response.succeeded ? response.revision : null;
}

/** Returns the changes that undo `changes`, which were written at `revision`. */
export function reversed(changes: readonly FieldChange[], revision: number): FieldChange[] {
	return changes.map(({ key, before, after }) => ({ key, revision, before: after, after: before }));
}

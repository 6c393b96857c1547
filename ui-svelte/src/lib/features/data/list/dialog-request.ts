import type { Entry } from '$lib/api/kv';
import type { Bytes } from '$lib/keys/range';

/** The dialog that is requested; null: none. */
export type DialogRequest =
	| { kind: 'new'; start: Bytes }
	| { kind: 'delete'; entry: Entry }
	| { kind: 'delete_selection'; entries: readonly Entry[] }
	| { kind: 'undo'; revisions?: readonly number[]; prefix?: Bytes }
	| { kind: 'changes'; since: number }
	| { kind: 'delete_prefix' | 'import' | 'export' | 'go_to' | 'time' }
	| null;

// The JSON types of the API. Times are milliseconds since 1970 by the server's clock; unknown values
// are null, never 0. The types of `/api/v1` are in `wire.ts`. `types.test.ts` checks the servers' types
// against the servers' fixtures.

export type * from './wire';

/** Marks a key or value that is not text and is therefore base64. */
export type Encoding = 'base64';

/** A key with its value and revisions. */
export interface KeyValue {
	key: string;
	key_encoding?: Encoding;
	value?: string;
	encoding?: Encoding;
	value_bytes?: number;
	create_revision: number;
	mod_revision: number;
	version: number;
	lease?: string;
	expires_at?: number;
	/** For a lock key: how many of its bytes are the name of the lock or the election. */
	queue_bytes?: number;
}

/** A deleted key. */
export interface Tombstone {
	key: string;
	key_encoding?: Encoding;
	mod_revision: number;
	deleted: true;
}

/** A version of a key. */
export type HistoryEntry = (KeyValue | Tombstone) & {
	/** Who wrote it, if known. */
	user?: string;
	/** When it was written, if known. */
	time?: number;
};

export interface History {
	versions: HistoryEntry[];
	next: number | null;
}

export interface Folder {
	prefix: string;
	key_encoding?: Encoding;
	count: number;
	/** Counting stopped at `count`: there may be more keys. */
	more?: true;
}

export interface Page {
	items: KeyValue[];
	prefixes?: Folder[];
	next: string | null;
	revision: number;
	count: number | null;
}

export interface Put {
	revision: number;
	previous_revision: number | null;
}

export interface Delete {
	deleted: number;
	revision: number;
}

export type WatchChange =
	| (KeyValue & { type: 'put'; previous?: KeyValue })
	| {
			type: 'delete';
			key: string;
			key_encoding?: Encoding;
			mod_revision: number;
			previous?: KeyValue;
	  };

/** An error as a problem document (RFC 9457). */
export interface Problem {
	type: string;
	title: string;
	status: number;
	error: string;
	code: string;
	subcode?: string;
	retryable: boolean;
	outcome?: 'not_applied' | 'unknown';
	details: Record<string, unknown>;
}

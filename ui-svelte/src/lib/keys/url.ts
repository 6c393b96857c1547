/**
 * The state of the data page in its URL. Keys are bytes: those that are not text are percent-encoded, and
 * `URLSearchParams` cannot decode them.
 */
import { resolve } from '$app/paths';
import { percentEncode } from '$lib/api/client';
import type { Consistency } from '$lib/api/kv';
import { toBytes } from '$lib/format/key';
import type { Keys } from '$lib/state/permissions';
import type { Bytes } from './range';

export interface ViewState {
	readonly prefix: Bytes;
	/** The key that is open. */
	readonly key: Bytes | null;
	/** Null: as last chosen. */
	readonly read: Consistency | null;
	/** The revision to show; null: the latest. */
	readonly at: number | null;
	/** The substring to search key names for; null: none. */
	readonly find: string | null;
	/** Whether the open key shows its versions. */
	readonly history: boolean;
}

const NO_BYTES: Bytes = new Uint8Array();

/** Decodes percent-encoding; invalid sequences stay as they are. */
function decode(text: string): Bytes {
	const encoded = new TextEncoder().encode(text.replaceAll('+', ' '));
	const bytes: number[] = [];
	for (let at = 0; at < encoded.length; at += 1) {
		const digits = String.fromCharCode(...encoded.subarray(at + 1, at + 3));
		if (encoded[at] === 0x25 && /^[0-9a-f]{2}$/i.test(digits)) {
			bytes.push(parseInt(digits, 16));
			at += 2;
		} else {
			bytes.push(encoded[at] ?? 0);
		}
	}
	return Uint8Array.from(bytes);
}

export function parseViewState(search: string): ViewState {
	const found = new Map<string, string>();
	for (const param of search.replace(/^\?/, '').split('&')) {
		const equals = param.indexOf('=');
		if (equals > 0) found.set(param.slice(0, equals), param.slice(equals + 1));
	}
	const read = found.get('read');
	const key = decode(found.get('key') ?? '');
	const at = found.get('at') ?? '';
	const find = new TextDecoder().decode(decode(found.get('find') ?? ''));
	return {
		prefix: decode(found.get('prefix') ?? ''),
		key: key.length > 0 ? key : null,
		read: read === 'linearizable' || read === 'local' ? read : null,
		at: /^[1-9]\d{0,15}$/.test(at) ? Number(at) : null,
		find: find === '' ? null : find,
		history: found.get('view') === 'history'
	};
}

function search(values: Record<string, Uint8Array | string | null>): string {
	const params: string[] = [];
	for (const [name, value] of Object.entries(values)) {
		if (value === null || value.length === 0) continue;
		params.push(`${name}=${typeof value === 'string' ? value : percentEncode(value)}`);
	}
	return params.length === 0 ? '' : `?${params.join('&')}`;
}

export function dataHref(state: Partial<ViewState>): string {
	const { prefix = NO_BYTES, key = null, read = null, at = null, find = null } = state;
	const text = find === null ? null : toBytes(find);
	const view = key !== null && state.history ? 'history' : null;
	return `${resolve('/data')}${search({ prefix, key, read, at: at === null ? null : String(at), find: text, view })}`;
}

export function watchHref(keys: Keys): string {
	return `${resolve('/data/watch')}${search(keys)}`;
}

export function usageHref(prefix: Uint8Array): string {
	return `${resolve('/usage')}${search({ prefix })}`;
}

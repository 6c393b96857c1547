// Presents a file as lines of JSON in UTF-8. The server decides what a line means.
//
// The file is a stream of JSON values. An array and the output of etcdctl have several items, and any
// other value is one. Each item becomes a line: the one on which it begins if that is free, so that the
// server's errors point into the file.
//
// The `axon` command reads the same files. `tests/cases/imports.json` keeps the two alike.

import type { ImportFormat } from '$lib/api/import';
import { keyId } from '$lib/keys/range';
import { errorIn, JsonValues, type JsonValue } from './json-values';

const BYTE_ORDER_MARKS = { 'utf-16le': '\xff\xfe', 'utf-16be': '\xfe\xff' };

const BACKUP = 'This is a backup, not an export. Restore it with axon-server restore.';
/** How the files begin that people choose in place of an export. */
const OTHER_FILES = {
	'\x1f\x8b': 'This file is compressed with gzip. Unpack it first.',
	'PK\x03\x04': 'This is a ZIP file. Unpack it first.',
	AXONB: BACKUP,
	AXAR: BACKUP
};
const HEAD_BYTES = 8;

export interface Lines {
	text: Blob;
	format: ImportFormat;
}

/** The fields that tell the formats apart. */
type Shape = { key?: unknown; header?: unknown; kvs?: unknown; more?: unknown; count?: unknown };

/** Returns the lines of `file`. */
export async function readLines(file: Blob): Promise<Lines> {
	const parts: Blob[] = [];
	let lastLine = 0;
	let fileFormat: ImportFormat | undefined;

	function linesOf(value: JsonValue): string[] {
		const { format, items } = itemsOf(value);
		if (items.length > 0 && (fileFormat ??= format) !== format) {
			throw errorIn(value.line, 'the file has different formats. Import them one by one.');
		}
		return items.map((item) => {
			const line = Math.max(value.line, lastLine + 1);
			const breaks = line - Math.max(lastLine, 1);
			lastLine = line;
			return '\n'.repeat(breaks) + item;
		});
	}

	const values = new JsonValues();
	const reader = file
		.stream()
		.pipeThrough(await decoderOf(file))
		.getReader();
	for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
		parts.push(new Blob([values.add(chunk.value).flatMap(linesOf).join('')]));
	}
	values.end();
	return { text: new Blob(parts), format: fileFormat ?? 'axon' };
}

async function decoderOf(file: Blob): Promise<TextDecoderStream> {
	const head = keyId(new Uint8Array(await file.slice(0, HEAD_BYTES).arrayBuffer()));

	const [, advice] = Object.entries(OTHER_FILES).find(([mark]) => head.startsWith(mark)) ?? [];
	if (advice !== undefined) throw new Error(advice);

	const marked = Object.entries(BYTE_ORDER_MARKS).find(([, mark]) => head.startsWith(mark));
	return new TextDecoderStream(marked?.[0] ?? 'utf-8', { fatal: true });
}

function itemsOf({ text, line }: JsonValue): { format: ImportFormat; items: string[] } {
	const has = (field: string) => (item: unknown) => field in Object(item);
	const format = (items: unknown[]) => items.map((item) => JSON.stringify(item));

	let value: unknown[] | Shape;
	try {
		value = JSON.parse(text);
	} catch {
		throw errorIn(line, 'the value that begins here is not valid JSON.');
	}
	if (Array.isArray(value)) {
		return { format: value.every(has('flags')) ? 'consul' : 'axon', items: format(value) };
	}

	const { key, header, kvs = [], more, count } = value;
	const isEtcd =
		key === undefined && (header !== undefined || 'kvs' in value) && Array.isArray(kvs);
	// JSON has line breaks only between its tokens.
	if (!isEtcd) return { format: 'axon', items: [text.replaceAll('\n', ' ')] };

	if (more === true) {
		throw errorIn(
			line,
			`this is only ${kvs.length} of ${count} keys. Run etcdctl without --limit.`
		);
	}
	// etcdctl leaves out an empty value, so a list of keys would erase their values.
	if (kvs.length > 0 && !kvs.some(has('value'))) {
		throw errorIn(line, 'no key has a value. Run etcdctl without --keys-only.');
	}
	return { format: 'etcd', items: format(kvs) };
}

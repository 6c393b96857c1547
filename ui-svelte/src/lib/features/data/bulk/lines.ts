/** Presents a file as lines of JSON in UTF-8. The server decides what a line means. */

/** How a single document begins: an array, or the response that etcdctl prints. */
const DOCUMENT_START = /^\s*(\[|\{\s*"(header|count|kvs)"\s*:)/;
const START_BYTES = 256;

const BYTE_ORDER_MARKS = { 'utf-16le': [0xff, 0xfe], 'utf-16be': [0xfe, 0xff] };
const UTF8_MARK = [0xef, 0xbb, 0xbf];

export interface Lines {
	text: Blob;
	fromEtcd?: boolean;
}

/** Returns the lines of `file`. Each item of a single document becomes one. */
export async function readLines(file: Blob): Promise<Lines> {
	const text = await toUtf8(file);
	if (!DOCUMENT_START.test(await text.slice(0, START_BYTES).text())) return { text };

	const document: unknown[] | { kvs?: object[] } = JSON.parse(await decode(text, 'utf-8'));
	if (Array.isArray(document)) return { text: toLines(document) };

	// etcdctl leaves out an empty value, so a list of keys would erase their values.
	const { kvs = [] } = document;
	if (kvs.length > 0 && !kvs.some((item) => 'value' in item)) {
		throw new Error('No key has a value. Run etcdctl without --keys-only.');
	}
	return { text: toLines(kvs), fromEtcd: true };
}

async function toUtf8(file: Blob): Promise<Blob> {
	const head = new Uint8Array(await file.slice(0, UTF8_MARK.length).arrayBuffer());
	const hasMark = (mark: number[]) => mark.every((byte, at) => head[at] === byte);

	for (const [encoding, mark] of Object.entries(BYTE_ORDER_MARKS)) {
		if (hasMark(mark)) return new Blob([await decode(file, encoding)]);
	}
	return hasMark(UTF8_MARK) ? file.slice(UTF8_MARK.length) : file;
}

async function decode(file: Blob, encoding: string): Promise<string> {
	return new TextDecoder(encoding, { fatal: true }).decode(await file.arrayBuffer());
}

const toLines = (items: unknown[]) => new Blob(items.map((item) => `${JSON.stringify(item)}\n`));

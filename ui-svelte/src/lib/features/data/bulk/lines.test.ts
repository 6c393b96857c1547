import { expect, it } from 'vitest';
import { readLines } from './lines';

const ITEM = { key: 'app/color', value: 'grün' };
const LINE = `${JSON.stringify(ITEM)}\n`;

const utf16 = (text: string) => new Uint16Array([...`\ufeff${text}`].map((it) => it.charCodeAt(0)));

it.each([
	['lines', LINE, undefined],
	['a byte-order mark', `\ufeff${LINE}`, undefined],
	['UTF-16', utf16(LINE), undefined],
	['an array', JSON.stringify([ITEM], null, 2), undefined],
	['the output of etcdctl', utf16(JSON.stringify({ header: {}, kvs: [ITEM] })), true]
])('reads a file with %s', async (_, content, fromEtcd) => {
	const lines = await readLines(new Blob([content]));

	expect(new Uint8Array(await lines.text.arrayBuffer())).toEqual(new TextEncoder().encode(LINE));
	expect(lines.fromEtcd).toBe(fromEtcd);
});

it('refuses keys of etcd without their values', async () => {
	const file = new Blob([JSON.stringify({ header: {}, kvs: [{ key: 'YQ==' }] })]);
	await expect(readLines(file)).rejects.toThrow('--keys-only');
});

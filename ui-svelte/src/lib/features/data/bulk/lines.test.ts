import { readFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { expect, it } from 'vitest';
import { readLines } from './lines';

const LINE = JSON.stringify({ key: 'app/color', value: 'grün' });

const utf16 = (text: string) => new Uint16Array([...`\ufeff${text}`].map((it) => it.charCodeAt(0)));

it.each([
	['UTF-8', LINE],
	['a byte-order mark', `\ufeff${LINE}`],
	['UTF-16', utf16(LINE)]
])('reads a file with %s', async (_, content) => {
	const { text } = await readLines(new Blob([content]));
	expect(new Uint8Array(await text.arrayBuffer())).toEqual(new TextEncoder().encode(LINE));
});

it('reads a value that arrives in several chunks', async () => {
	const { text } = await readLines(new Blob([...`{"a":\n"\\\\","b":"\\"}"}\n{}`]));
	expect(await text.text()).toBe(`{"a": "\\\\","b":"\\"}"}\n\n{}`);
});

it.each([
	['gzip', new Uint8Array(gzipSync(LINE))],
	['backup', 'AXONBKUP\u0001']
])('names a file that is a %s', async (name, content) => {
	await expect(readLines(new Blob([content]))).rejects.toThrow(name);
});

type Case = { name: string; text: string; lines?: number[]; format?: string; error?: string };

/** The `axon` command reads the same files, and is tested with the same table. */
const CASES: Case[] = JSON.parse(readFileSync('../tests/cases/imports.json', 'utf8'));

it.each(CASES)('reads $name as the command does', async ({ text, lines, format, error }) => {
	const reading = readLines(new Blob([text]));
	if (error !== undefined) {
		await expect(reading).rejects.toThrow(new RegExp(error, 'i'));
		return;
	}

	const read = await reading;
	const all = (await read.text.text()).split('\n');
	const items = all.flatMap((line, index) => (line && JSON.parse(line).key ? [index + 1] : []));
	expect(items).toEqual(lines);
	expect(read.format).toBe(format ?? 'axon');
});

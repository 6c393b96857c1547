import { expect, it } from 'vitest';
import { BYTES_MAX } from '$lib/api/import';
import { batches } from './batches';

const line = (bytes: number) => `${'x'.repeat(bytes - 1)}\n`;

it.each([
	['no lines', '', []],
	['a last line without a break', 'a\n\nb', [1]],
	['more lines than a request has', 'a\n'.repeat(1_025), [1, 513, 1_025]],
	['blank lines, which do not count', 'a\n\n'.repeat(513), [1, 1_025]],
	['lines that just fit', line(BYTES_MAX / 2).repeat(3), [1, 3]],
	['a line that is larger than a request', `a\n${line(2 * BYTES_MAX)}b\n`, [1, 2, 3]]
])('divides a file with %s', async (_, text, firstLines) => {
	const found = [];
	for await (const batch of batches(new Blob([text]))) found.push(batch);

	expect(found.map(({ firstLine }) => firstLine)).toEqual(firstLines);
	expect(await new Blob(found.map(({ lines }) => lines)).text()).toBe(text);
});

/** Divides a file into the requests of an import, without parsing its lines. */
import { BYTES_MAX, LINES_MAX, type Batch } from '$lib/api/import';

const LINE_BREAK = 0x0a;

/** Yields the offset after each line. */
async function* lineEnds(file: Blob): AsyncGenerator<number> {
	let last = 0;
	for (let offset = 0; offset < file.size; offset += BYTES_MAX) {
		const part = new Uint8Array(await file.slice(offset, offset + BYTES_MAX).arrayBuffer());
		for (let at = part.indexOf(LINE_BREAK); at >= 0; at = part.indexOf(LINE_BREAK, at + 1)) {
			last = offset + at + 1;
			yield last;
		}
	}
	if (last < file.size) yield file.size;
}

/** Yields all lines of the file in order, as many at a time as a request may have. */
export async function* batches(file: Blob): AsyncGenerator<Batch> {
	let start = 0;
	let end = 0;
	let firstLine = 1;
	let line = 1;
	let lines = 0;

	for await (const lineEnd of lineEnds(file)) {
		const isBlank = lineEnd - end === 1 && lineEnd < file.size;
		const fits = (isBlank || lines < LINES_MAX) && lineEnd - start <= BYTES_MAX;
		if (lines > 0 && !fits) {
			yield { lines: file.slice(start, end), firstLine };
			start = end;
			firstLine = line;
			lines = 0;
		}
		end = lineEnd;
		line += 1;
		if (!isBlank) lines += 1;
	}
	if (lines > 0) yield { lines: file.slice(start, end), firstLine };
}

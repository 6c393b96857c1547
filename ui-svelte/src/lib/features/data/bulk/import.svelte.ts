/** Imports a file of JSON lines: a dry run of the whole file, then the same requests for real. */
import { decodeText } from '$lib/api/base64';
import { applyImport, planImport, type Batch, type Imported } from '$lib/api/import';
import type { Bytes } from '$lib/keys/range';
import { batches } from './batches';
import { Batches } from './bulk.svelte';
import { readLines } from './lines';

/** The most overwritten keys that are listed; the others are only counted. */
const LISTED_MAX = 20;

/** One pass over the file, with the sums of the server's responses. */
class Pass {
	readonly batches = new Batches();
	/** The bytes of all lines, and of those that are done. */
	size = $state(0);
	bytes = $state(0);
	/** The first line of the current request. */
	line = $state(1);
	created = $state(0);
	overwritten = $state(0);
	unchanged = $state(0);
	skipped = $state(0);
	/** The number of written values that are not text. */
	binary = $state(0);
	/** The first of the overwritten keys. */
	overwrittenKeys = $state.raw<readonly Bytes[]>([]);

	get written(): number {
		return this.created + this.overwritten;
	}

	/** Sends the file. `send` returns null if the user has given up on a request. */
	run(file: Blob, send: (batch: Batch) => Promise<Imported | null>): Promise<void> {
		return this.batches.run(async () => {
			const { text, format } = await readLines(file);
			this.size = text.size;

			for await (const batch of batches(text)) {
				this.line = batch.firstLine;
				if (this.batches.cancelled) return;

				const done = await send({ ...batch, format });
				if (done === null) return;
				this.#add(done);
				this.bytes += batch.lines.size;
			}
		});
	}

	#add(done: Imported): void {
		this.created += done.created;
		this.overwritten += done.overwritten;
		this.unchanged += done.unchanged;
		this.skipped += done.skipped;
		this.binary += done.keys.filter(
			({ action, binary }) => binary && action !== 'unchanged'
		).length;

		const listed = done.keys
			.filter(({ action }) => action === 'overwrite')
			.slice(0, LISTED_MAX - this.overwrittenKeys.length)
			.map(({ key, key_encoding }) => decodeText(key, key_encoding));
		this.overwrittenKeys = [...this.overwrittenKeys, ...listed];
	}
}

export class Import {
	readonly plan = new Pass();
	readonly result = new Pass();

	constructor(readonly file: File) {}

	/** Has the server check the file, without writing anything. */
	check(): Promise<void> {
		return this.plan.run(this.file, planImport);
	}

	run(): Promise<void> {
		return this.result.run(this.file, (batch) =>
			this.result.batches.send((idempotencyKey) => applyImport(batch, idempotencyKey))
		);
	}

	cancel(): void {
		this.plan.batches.cancel();
		this.result.batches.cancel();
	}
}

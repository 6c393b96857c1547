/** Exports the keys with a prefix as JSON lines. The response is streamed: the browser stores it on disk. */
import { received } from '$lib/api/client';
import { countKeys, exportLines, type Range, type ReadOptions } from '$lib/api/kv';
import { Batches } from './bulk.svelte';

const LINE_BREAK = 0x0a;

type ExportQuery = Range & ReadOptions;

export class Export {
	readonly batches = new Batches();
	/** The number of keys; null: unknown. */
	count = $state<number | null>(null);
	lines = $state(0);
	bytes = $state(0);
	revision = $state<number | null>(null);
	readonly #query: ExportQuery & { skipLocks: true };

	constructor(query: ExportQuery) {
		this.#query = { ...query, skipLocks: true };
	}

	async loadCount(): Promise<void> {
		try {
			this.count = (await countKeys(this.#query)).count;
		} catch {
			// The export works without it, only the progress is unknown.
			this.count = null;
		}
	}

	/** Runs the export. Returns null if it failed or was cancelled. */
	async run(): Promise<Blob | null> {
		let file: Blob | null = null;
		await this.batches.run(async () => {
			const { body, read } = await exportLines(this.#query, this.batches.signal);
			this.revision = read.revision;
			const counted = new TransformStream<Uint8Array<ArrayBuffer>, Uint8Array<ArrayBuffer>>({
				transform: (part, controller) => {
					for (const byte of part) if (byte === LINE_BREAK) this.lines += 1;
					this.bytes += part.length;
					controller.enqueue(part);
				}
			});
			file = await received(new Response(body.pipeThrough(counted)).blob());
		});
		return this.batches.stage === 'done' ? file : null;
	}
}

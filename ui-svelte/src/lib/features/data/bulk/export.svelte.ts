/** Exports the keys with a prefix as JSON lines. The response is streamed: the browser stores it on disk. */
import { countKeys, exportLines, parseKeyLine, type Consistency } from '$lib/api/kv';
import { toBytes } from '$lib/format/key';
import type { Bytes } from '$lib/keys/range';
import { Lines } from '../list/lines';
import { Batches } from './bulk.svelte';

/** Whether a line holds the key of a lock or an election. Most lines need no parsing. */
function isLockKey(line: string): boolean {
	return line.includes('"queue_bytes"') && parseKeyLine(line).queue !== undefined;
}

export class Export {
	readonly batches = new Batches();
	/** The number of keys; null: unknown. */
	count = $state<number | null>(null);
	lines = $state(0);
	bytes = $state(0);
	revision = $state<number | null>(null);
	#stop = new AbortController();

	constructor(
		readonly prefix: Bytes,
		readonly read: Consistency
	) {}

	async loadCount(): Promise<void> {
		try {
			const query = { prefix: this.prefix, consistency: this.read };
			this.count = (await countKeys(query)).count;
		} catch {
			// The export works without it, only the progress is unknown.
			this.count = null;
		}
	}

	/** Runs the export. Returns null if it failed or was cancelled. */
	async run(): Promise<Blob | null> {
		let file: Blob | null = null;
		await this.batches.run(async () => {
			const query = { prefix: this.prefix, consistency: this.read };
			const { body, read } = await exportLines(query, this.#stop.signal);
			this.revision = read.revision;
			const text = body.pipeThrough(new TextDecoderStream());
			file = await new Response(text.pipeThrough(this.#withoutLockKeys())).blob();
		});
		return this.batches.stage === 'done' ? file : null;
	}

	/** Returns a stream that drops the lines of lock keys, and counts the other lines. */
	#withoutLockKeys(): TransformStream<string, Uint8Array> {
		const lines = new Lines();
		return new TransformStream({
			transform: (part, controller) => {
				if (this.batches.cancelled) return controller.terminate();

				// The server ends every line with a line break, so nothing is left to flush.
				const kept = lines.add(part).filter((line) => !isLockKey(line));
				const encoded = toBytes(kept.map((line) => `${line}\n`).join(''));
				this.lines += kept.length;
				this.bytes += encoded.length;
				controller.enqueue(encoded);
			}
		});
	}
}

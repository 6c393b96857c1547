/**
 * Searches the key names under some prefixes for a substring. The store has no index for that, so all keys
 * are streamed without their values and compared here.
 *
 * * It can be cancelled, and ends after `MATCHES_MAX` matches.
 * * Keys are never collected: only the matches are kept.
 * * It works in short slices, so that typing is not delayed.
 */
import { received } from '$lib/api/client';
import { keyLines, parseKeyLine, type Consistency, type Entry } from '$lib/api/kv';
import { display, visibleName } from '$lib/format/key';
import type { Bytes } from '$lib/keys/range';
import { Lines } from './lines';

export const MATCHES_MAX = 500;

/** Lines that are compared at a time, and how long that may continue before input is handled. */
const SLICE_LINES = 200;
const BUSY_MS_MAX = 4;
/** The least time between two updates of the page while the search runs. */
const SHOW_EVERY_MS = 200;

/** Returns a function that parses a line and returns its key if it contains `text`, ignoring case. */
export function matcher(text: string): (line: string) => Entry | null {
	const wanted = text.toLowerCase();
	// Most lines do not match, and are not parsed. A line has neither the escapes nor the marks of a
	// name as it is shown.
	const written = /[\\␣]/.test(wanted) ? '' : JSON.stringify(wanted).slice(1, -1);
	return (line) => {
		if (!line.toLowerCase().includes(written) && !line.includes('"key_encoding"')) return null;

		const entry = parseKeyLine(line);
		const names = [display(entry.key).text, visibleName(entry.key)];
		return names.some((name) => name.toLowerCase().includes(wanted)) ? entry : null;
	};
}

export class Find {
	matches = $state.raw<readonly Entry[]>([]);
	/** The number of keys that were compared. */
	scanned = $state(0);
	stage = $state<'running' | 'done' | 'full' | 'cancelled' | 'failed'>('running');
	error = $state.raw<unknown>(null);
	#request = new AbortController();
	#found: Entry[] = [];
	#compared = 0;

	constructor(
		readonly prefixes: readonly Bytes[],
		readonly text: string
	) {}

	async run(consistency: Consistency, revision: number | undefined): Promise<void> {
		const { signal } = this.#request;
		try {
			for (const prefix of this.prefixes) {
				if (this.stage !== 'running') return;
				await this.#scan(await keyLines({ prefix, consistency, revision }, signal));
			}
			if (this.stage === 'running') this.stage = 'done';
		} catch (error) {
			if (signal.aborted) return;
			this.error = error;
			this.stage = 'failed';
		}
	}

	async #scan(stream: ReadableStream<string>): Promise<void> {
		const [reader, lines, match] = [stream.getReader(), new Lines(), matcher(this.text)];
		let pausedAt = performance.now();
		let shownAt = pausedAt;
		for (let ended = false; !ended;) {
			const { done, value } = await received(reader.read());
			const read = done ? lines.end() : lines.add(value);
			for (let at = 0; at < read.length && this.stage === 'running'; at += SLICE_LINES) {
				this.#compare(read.slice(at, at + SLICE_LINES), match);
				if (this.stage !== 'running' || performance.now() - pausedAt < BUSY_MS_MAX) continue;
				await new Promise((resume) => setTimeout(resume));
				pausedAt = performance.now();
			}
			ended = done || this.stage !== 'running';
			if (ended || pausedAt - shownAt >= SHOW_EVERY_MS) {
				shownAt = pausedAt;
				this.matches = [...this.#found];
				this.scanned = this.#compared;
			}
		}
		await reader.cancel();
	}

	/** Stops; the matches so far stay. */
	cancel(): void {
		if (this.stage !== 'running') return;
		this.stage = 'cancelled';
		this.#request.abort();
	}

	#compare(lines: readonly string[], match: (line: string) => Entry | null): void {
		for (const line of lines) {
			this.#compared += 1;
			const entry = match(line);
			if (entry !== null) this.#found.push(entry);
			if (this.#found.length >= MATCHES_MAX) {
				this.stage = 'full';
				break;
			}
		}
	}
}

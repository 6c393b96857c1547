// The log lines that the page keeps: the newest ones, each with a stable id.
import type { LogLine } from '$lib/api/logs';

/** The most lines to keep; older ones are dropped. */
export const LINES_MAX = 20_000;

export type LogEntry =
	| { id: number; line: LogLine; dropped?: never }
	/** Lines that the launcher skipped: how many, or null if unknown. */
	| { id: number; line?: never; dropped: number | null };

type WithoutId = { line: LogLine } | { dropped: number | null };

export class KeptLines {
	/** Oldest first. A new array whenever it changes. */
	entries: readonly LogEntry[] = [];
	#next = 1;
	#waiting: WithoutId[] = [];

	constructor(readonly max: number = LINES_MAX) {}

	lines(lines: readonly LogLine[]): void {
		for (const line of lines) this.#waiting.push({ line });
	}

	gap(dropped: number | null): void {
		this.#waiting.push({ dropped });
	}

	/** Adds the lines that have arrived since the last call. Returns whether there were any. */
	flush(): boolean {
		if (this.#waiting.length === 0) return false;
		// Skip lines that would be dropped immediately, but count their ids.
		const waiting = this.#waiting.slice(-this.max);
		this.#next += this.#waiting.length - waiting.length;
		this.#waiting = [];
		const added: LogEntry[] = waiting.map((entry) => ({ id: this.#next++, ...entry }));
		const rest = this.max - added.length;
		this.entries = rest === 0 ? added : [...this.entries.slice(-rest), ...added];
		return true;
	}

	clear(): void {
		this.entries = [];
		this.#waiting = [];
	}
}

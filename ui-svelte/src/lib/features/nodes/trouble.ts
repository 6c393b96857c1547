// Describes what is wrong with a node. A process that hangs is distinguished from one that has exited. Pure
// functions.

import type { Node } from '$lib/api/types';
import { age } from '$lib/format/duration';

export interface Trouble {
	tone: 'warn' | 'crit';
	/** The problem, as a sentence without a full stop. */
	text: string;
	/** What happens next, or what to do. */
	next: string | null;
	/** The last log lines, if the process has exited. */
	lines: readonly string[];
	/** The action that helps; null: none, or the launcher is at it. */
	remedy: 'start' | 'restart' | 'replace' | null;
}

/** The exit code of a node that has halted because its data or disk is damaged. */
const DAMAGED = 3;

/** Returns what is wrong with a node; null if nothing is, or if its state is intended. */
export function troubleOf(node: Node, now: number): Trouble | null {
	switch (node.state) {
		case 'crashed':
			return {
				tone: 'crit',
				text: ended(node),
				next: restartText(node, now),
				lines: node.exit?.lines ?? [],
				remedy: node.exit?.code === DAMAGED ? 'replace' : node.next_start === null ? 'start' : null
			};
		case 'starting':
			if (node.failures === 0) return node.error ? wrong('warn', node.error) : null;
			return {
				tone: 'warn',
				text: `Restarting after the process ${exitText(node)}`,
				next: node.failures > 1 ? `It has failed ${node.failures} times in a row` : null,
				lines: node.exit?.lines ?? [],
				remedy: node.exit?.code === DAMAGED ? 'replace' : null
			};
		case 'unhealthy':
			if (node.role !== null) return wrong('warn', node.error ?? 'Responding, but not ready');
			return {
				tone: 'crit',
				text: `Process is running but not responding${pidText(node)}`,
				next: node.error,
				lines: [],
				remedy: 'restart'
			};
		case 'removed':
			return wrong('warn', 'Removed from the cluster: it is not started again');
		default:
			return node.error ? wrong('warn', node.error) : null;
	}
}

function wrong(tone: Trouble['tone'], text: string): Trouble {
	return { tone, text, next: null, lines: [], remedy: null };
}

function pidText(node: Node): string {
	return node.pid === null ? '' : ` (PID ${node.pid})`;
}

function exitText({ exit }: Node): string {
	if (!exit) return 'exited';
	return exit.code === null ? exit.text : `exited (code ${exit.code})`;
}

function ended(node: Node): string {
	const { exit, error } = node;
	const text = `Process ${exitText(node)}`;
	if (!error || error === exit?.text) return text;
	// The launcher's text is the exit and the last log line; only the line is added here.
	const rest = exit ? error.replace(`${exit.text}: `, '') : error;
	return `${text}: ${rest}`;
}

function restartText(node: Node, now: number): string {
	const often = node.failures > 1 ? `, failed ${node.failures} times in a row` : '';
	if (node.next_start === null) return `It stays stopped until it is started${often}`;
	return `Restarting in ${age(Math.max(0, node.next_start - now))}${often}`;
}

/** Detects the syntax of a value from the name of its key or from its content. */
import { asText } from '$lib/format/key';

export type Syntax = 'JSON' | 'YAML' | 'TOML';

/** The first syntax error in a text. */
export interface ParseError {
	/** The offset in the text. */
	readonly at: number;
	/** The line number, starting at 1. */
	readonly line: number;
	/** A complete sentence. */
	readonly message: string;
}

/** The deepest nesting that is checked as YAML or highlighted. The libraries for both are recursive. */
export const DEPTH_MAX = 200;

/** How much of a text is examined to guess its syntax. */
const SAMPLE_CHARACTERS = 4_096;

/** The start of an object or an array, but not `[section]` or `{{template}}`. */
const JSON_START = /^\s*(\{(?![{%])|\[\s*[{"])/;
const YAML_ENTRY = /^\s*(- |[\w."/-]+:(\s|$))/;
const TOML_TABLE = /^\[\[?[\w."-]+\]\]?\s*$/;
const TOML_ENTRY = /^\s*[\w."-]+ += (["'[{\d+-]|true|false)/;

/** Returns the syntax that the file extension of a key implies. */
export function syntaxOfKey(key: Uint8Array): Syntax | null {
	const name = asText(key) ?? '';
	if (/\.json$/i.test(name)) return 'JSON';
	if (/\.ya?ml$/i.test(name)) return 'YAML';
	return /\.toml$/i.test(name) ? 'TOML' : null;
}

/** Guesses the syntax of a text from its first lines. The text may have syntax errors. */
export function guessSyntax(text: string): Syntax | null {
	if (JSON_START.test(text)) return 'JSON';

	const lines = text
		.slice(0, SAMPLE_CHARACTERS)
		.split('\n')
		.filter((line) => !/^\s*(#|$)/.test(line));
	const [first = '', ...rest] = lines;

	// A single line such as `error: disk full` is more likely to be plain text.
	const startsLikeYaml = first.trimEnd() === '---' || YAML_ENTRY.test(first);
	if (startsLikeYaml && rest.some((line) => YAML_ENTRY.test(line))) return 'YAML';

	const firstEntry = lines.find((line) => !TOML_TABLE.test(line)) ?? '';
	return TOML_ENTRY.test(firstEntry) ? 'TOML' : null;
}

/** Estimates whether a text is flat enough to highlight. Brackets in strings count too. */
export function canHighlight(text: string): boolean {
	let brackets = 0;
	// YAML also opens a level with each `- ` or `? ` in a row.
	let indicators = 0;

	for (let at = 0; at < text.length; at += 1) {
		const character = text[at];
		if (character === '[' || character === '{') brackets += 1;
		if (character === ']' || character === '}') brackets = Math.max(brackets - 1, 0);

		const isIndicator = (character === '-' || character === '?') && text[at + 1] === ' ';
		if (isIndicator) indicators += 1;
		else if (character !== ' ') indicators = 0;

		if (brackets + indicators > DEPTH_MAX) return false;
	}
	return true;
}

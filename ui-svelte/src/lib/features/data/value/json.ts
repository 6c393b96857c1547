/**
 * Indents JSON without changing its tokens. Parsing and printing it would change numbers beyond 2^53 and
 * drop duplicate names.
 */

import type { ParseError } from './syntax';

const INDENT = '  ';

/** Indentation grows with the square of the depth, so it may make a text only this many times longer. */
const GROWTH_MAX = 16;
/** An indented text may always be this long. */
const SMALL_CHARACTERS = 64 << 10;

/** Returns the indented text; null if it is not JSON, or is nested too deeply to indent. */
export function prettyJson(text: string): string | null {
	try {
		JSON.parse(text);
	} catch {
		return null;
	}
	const lengthMax = Math.max(text.length * GROWTH_MAX, SMALL_CHARACTERS);
	let out = '';
	let depth = 0;
	const tokens = tokensOf(text);
	for (const [i, token] of tokens.entries()) {
		const next = tokens[i + 1];
		if (token === '{' || token === '[') {
			out += token;
			if (next === '}' || next === ']') continue;
			depth += 1;
			out += newLine(depth);
		} else if (token === '}' || token === ']') {
			const before = tokens[i - 1];
			if (before !== '{' && before !== '[') {
				depth -= 1;
				out += newLine(depth);
			}
			out += token;
		} else if (token === ',') {
			out += token + newLine(depth);
		} else {
			out += token === ':' ? ': ' : token;
		}
		if (out.length > lengthMax) return null;
	}
	return out;
}

function newLine(depth: number): string {
	return `\n${INDENT.repeat(depth)}`;
}

/** Splits valid JSON into tokens. Not with a regular expression, which fails on long strings. */
function tokensOf(text: string): string[] {
	const tokens: string[] = [];
	let at = 0;
	while (at < text.length) {
		const character = text.charAt(at);
		if (' \t\r\n'.includes(character)) {
			at += 1;
			continue;
		}
		let end = at + 1;
		if (character === '"') {
			while (text.charAt(end) !== '"') end += text.charAt(end) === '\\' ? 2 : 1;
			end += 1;
		} else if (!'{}[],:'.includes(character)) {
			while (end < text.length && !' \t\r\n{}[],:'.includes(text.charAt(end))) end += 1;
		}
		tokens.push(text.slice(at, end));
		at = end;
	}
	return tokens;
}

/** Returns valid JSON without whitespace between its tokens. */
export function compactJson(text: string): string {
	return tokensOf(text).join('');
}

class Invalid extends Error {
	constructor(
		readonly at: number,
		message: string
	) {
		super(message);
	}
}

const SPACE = /[ \t\r\n]*/y;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?(?![\w.+-])/y;
const WORD = /(?:true|false|null)(?!\w)/y;
const ESCAPE = /\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})/y;

/** Returns the first error of a text that is not JSON; null if it is. The browsers' own errors differ. */
export function jsonError(text: string): ParseError | null {
	try {
		JSON.parse(text);
		return null;
	} catch {
		const { at, message } = firstError(text);
		return { at, line: text.slice(0, at).split('\n').length, message };
	}
}

function firstError(text: string): { at: number; message: string } {
	/** The brackets that are open, innermost last. */
	const open: string[] = [];
	let at = 0;
	const skip = (pattern: RegExp) => {
		pattern.lastIndex = at;
		const found = pattern.exec(text)?.[0].length ?? 0;
		at += found;
		return found > 0;
	};
	const fail = (message: string, where = at): never => {
		throw new Invalid(where, message);
	};
	const string = (what: string) => {
		const start = at;
		if (text[at] !== '"') fail(`Expected ${what}.`);
		for (at += 1; text[at] !== '"';) {
			const code = text.charCodeAt(at);
			if (Number.isNaN(code) || code === 10) fail('Unterminated string.', start);
			if (code < 32) fail('Unescaped control character.');
			if (text[at] !== '\\') at += 1;
			else if (!skip(ESCAPE)) fail('Invalid escape sequence.');
		}
		at += 1;
	};
	const name = () => {
		skip(SPACE);
		string('a property name in double quotes');
		skip(SPACE);
		if (text[at] !== ':') fail('Expected a colon after the property name.');
		at += 1;
	};
	/** Reads a value, or the start of one. Returns whether it is complete. */
	const value = (): boolean => {
		skip(SPACE);
		const first = text[at];
		if (first === '{' || first === '[') {
			at += 1;
			skip(SPACE);
			if (text[at] === (first === '{' ? '}' : ']')) {
				at += 1;
				return true;
			}
			open.push(first);
			if (first === '{') name();
			return false;
		}
		if (first === '"') string('a string');
		else if (!skip(NUMBER) && !skip(WORD)) fail('Expected a value.');
		return true;
	};
	try {
		for (;;) {
			if (!value()) continue;
			// After a complete value, its parents may end as well.
			for (;;) {
				skip(SPACE);
				const inner = open.at(-1);
				if (inner === undefined) return { at, message: 'Unexpected trailing characters.' };
				const end = inner === '{' ? '}' : ']';
				if (text[at] === ',') break;
				if (text[at] !== end) fail(`Expected a comma or ${end}.`);
				at += 1;
				open.pop();
			}
			at += 1;
			if (open.at(-1) === '{') name();
		}
	} catch (error) {
		if (error instanceof Invalid) return { at: error.at, message: error.message };
		throw error;
	}
}

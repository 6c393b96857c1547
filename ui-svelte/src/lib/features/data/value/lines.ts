/** Wraps text into rows, so that a value with one long line costs no more than one with many lines. */

export interface Row {
	/** The line number; null: the row continues the previous one. */
	readonly line: number | null;
	readonly text: string;
	/** Whether the row begins inside of a JSON string. */
	readonly quoted: boolean;
}

export function rowsOf(text: string, columns: number): Row[] {
	const rows: Row[] = [];
	for (const [i, line] of text.split('\n').entries()) {
		let from = 0;
		let quoted = false;
		do {
			const to = end(line, from, columns);
			const part = line.slice(from, to);
			rows.push({ line: from === 0 ? i + 1 : null, text: part, quoted });
			quoted = isQuoted(part, quoted);
			from = to;
		} while (from < line.length);
	}
	return rows;
}

/** Returns where a row ends. Neither a surrogate pair nor an escape is split. */
function end(line: string, from: number, columns: number): number {
	const to = Math.min(line.length, from + columns);
	if (to === line.length) return to;
	const last = line.charCodeAt(to - 1);
	if (last >= 0xd800 && last < 0xdc00) return to - 1;
	let slashes = 0;
	while (to - slashes > from + 1 && line.charAt(to - 1 - slashes) === '\\') slashes += 1;
	return slashes % 2 === 1 ? to - 1 : to;
}

/** Returns whether a JSON string is open at the end of `text`; `quoted`: whether one is at its start. */
function isQuoted(text: string, quoted: boolean): boolean {
	let open = quoted;
	for (let at = 0; at < text.length; at += 1) {
		if (open && text.charAt(at) === '\\') at += 1;
		else if (text.charAt(at) === '"') open = !open;
	}
	return open;
}

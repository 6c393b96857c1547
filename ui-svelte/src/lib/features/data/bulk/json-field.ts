/**
 * Changes a field within the text of a JSON document. Everything else stays as it is: parsing and printing the
 * document would change large numbers, the order of names and the layout.
 */

/** Splits `limits.max` or `hosts.0.name` into its steps. A dot within a name is written `\.`. */
export function parsePath(path: string): string[] {
	return path.match(/(?:\\.|[^.\\])+/g)?.map((step) => step.replace(/\\(.)/g, '$1')) ?? [];
}

const TOKEN = /[ \t\r\n]*([{}[\],:]|"(?:[^"\\]|\\.)*"|[^\s{}[\],:"]+)/y;

/** Returns where the value at `path` is in a valid JSON text, as `[from, to)`; null if there is none. */
export function locate(text: string, path: readonly string[]): [from: number, to: number] | null {
	let end = 0;
	const next = (): string => {
		TOKEN.lastIndex = end;
		const token = TOKEN.exec(text)?.[1] ?? '';
		end = TOKEN.lastIndex;
		return token;
	};
	/** Skips the value that begins with `token`. */
	const skip = (token: string) => {
		let depth = 0;
		for (let now = token; ; now = next()) {
			if (now === '{' || now === '[') depth += 1;
			if (now === '}' || now === ']') depth -= 1;
			if (depth === 0) return;
		}
	};
	let token = next();
	for (const step of path) {
		const isObject = token === '{';
		if (!isObject && token !== '[') return null;
		let found = false;
		for (let index = 0; !found; index += 1) {
			token = next();
			if (token === ',') token = next();
			if (token === '}' || token === ']') return null;
			let name = String(index);
			if (isObject) {
				name = JSON.parse(token) as string;
				next();
				token = next();
			}
			found = name === step;
			if (!found) skip(token);
		}
	}
	const from = end - token.length;
	skip(token);
	return [from, end];
}

/** Replaces the value at `path` with `value`, which is JSON too; null if the text is no JSON with that field. */
export function withField(text: string, path: readonly string[], value: string): string | null {
	try {
		JSON.parse(text);
	} catch {
		return null;
	}
	const place = locate(text, path);
	return place === null ? null : text.slice(0, place[0]) + value + text.slice(place[1]);
}

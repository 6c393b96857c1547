/** Finds the objects and arrays in a stream of JSON values, however they are indented. */

export interface JsonValue {
	text: string;
	/** The line on which it begins, from 1. */
	line: number;
}

const NOT_JSON =
	'expected a JSON object or array. Convert CSV and other formats to lines such as {"key":"a","value":"b"}.';

export const errorIn = (line: number, reason: string) => new Error(`Line ${line}: ${reason}`);

/** Only brackets and strings matter here. `JSON.parse` checks the rest. */
export class JsonValues {
	#line = 1;
	#depth = 0;
	#isInString = false;
	#isEscaped = false;
	/** What the earlier chunks have of the value that is open. */
	#open: JsonValue = { text: '', line: 1 };

	/** Returns the values that end in the next `chunk` of the text. */
	add(chunk: string): JsonValue[] {
		const values: JsonValue[] = [];
		let start = 0;

		for (let at = 0; at < chunk.length; at += 1) {
			const char = chunk.charAt(at);
			if (char === '\n') this.#line += 1;

			if (this.#depth === 0) {
				if (' \t\r\n'.includes(char)) continue;
				if (char !== '{' && char !== '[') throw errorIn(this.#line, NOT_JSON);
				this.#open = { text: '', line: this.#line };
				start = at;
			}

			this.#step(char);
			if (this.#depth === 0) {
				values.push({ ...this.#open, text: this.#open.text + chunk.slice(start, at + 1) });
			}
		}

		if (this.#depth > 0) this.#open.text += chunk.slice(start);
		return values;
	}

	/** Throws if the text has ended inside a value. */
	end(): void {
		if (this.#depth > 0) throw errorIn(this.#open.line, 'the value that begins here never ends.');
	}

	#step(char: string): void {
		if (this.#isEscaped) this.#isEscaped = false;
		else if (char === '"') this.#isInString = !this.#isInString;
		else if (this.#isInString) this.#isEscaped = char === '\\';
		else if (char === '{' || char === '[') this.#depth += 1;
		else if (char === '}' || char === ']') this.#depth -= 1;
	}
}

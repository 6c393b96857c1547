/** Splits text that arrives in chunks into lines. */
export class Lines {
	#rest = '';

	/** Returns the lines that `part` completes. */
	add(part: string): string[] {
		const lines = (this.#rest + part).split('\n');
		this.#rest = lines.pop() ?? '';
		return lines;
	}

	/** Returns the last line, if the text did not end with a line break. */
	end(): string[] {
		const last = this.#rest;
		this.#rest = '';
		return last === '' ? [] : [last];
	}
}

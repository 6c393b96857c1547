/** Validates YAML. The parser is large, so this module is loaded on demand. */
import { parseAllDocuments, visit, type Alias, type Document } from 'yaml';
import type { ParseError } from './syntax';

/** Returns the first error in a text with any number of documents, or null if it is valid. */
export function yamlError(text: string): ParseError | null {
	const errorAt = (at: number, message: string) => ({
		at,
		line: text.slice(0, at).split('\n').length,
		message
	});

	for (const document of parseAllDocuments(text, { prettyErrors: false })) {
		const [error] = document.errors;
		if (error) return errorAt(error.pos[0], error.message.replace(/\.?$/, '.'));

		const alias = unresolvedAlias(document);
		if (alias) return errorAt(alias.range?.[0] ?? 0, `The alias *${alias.source} is not defined.`);
	}
	return null;
}

/** Finds an alias without an anchor, such as an unquoted `*.example.com`. Parsing accepts these. */
function unresolvedAlias(document: Document): Alias | undefined {
	const aliases: Alias[] = [];
	visit(document, { Alias: (_, alias) => void aliases.push(alias) });
	return aliases.find((alias) => alias.resolve(document) === undefined);
}

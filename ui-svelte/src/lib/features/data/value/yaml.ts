/** Validates YAML. The parser is large, so this module is loaded on demand. */
import { Composer, isAlias, Lexer, Parser, visit, type Alias, type Document } from 'yaml';
import { DEPTH_MAX, type ParseError } from './syntax';

/** Returns the first error in a text with any number of documents, or null if it is valid. */
export function yamlError(text: string): ParseError | null {
	const errorAt = (at: number, message: string) => ({
		at,
		line: text.slice(0, at).split('\n').length,
		message
	});

	// The depth is checked while parsing, because a stack overflow can crash the JavaScript engine.
	const parser = new Parser();
	const tokens = [];
	for (const lexeme of new Lexer().lex(text)) {
		const at = parser.offset;
		tokens.push(...parser.next(lexeme));
		if (parser.stack.length > DEPTH_MAX) {
			return errorAt(at, 'The value is nested too deeply to check.');
		}
	}
	tokens.push(...parser.end());

	for (const document of new Composer().compose(tokens)) {
		const [error] = document.errors;
		if (error) return errorAt(error.pos[0], error.message.replace(/\.?$/, '.'));

		const alias = unresolvedAlias(document);
		if (alias) return errorAt(alias.range?.[0] ?? 0, `The alias *${alias.source} is not defined.`);
	}
	return null;
}

/** Finds an alias without an anchor, such as an unquoted `*.example.com`. Parsing accepts these. */
function unresolvedAlias(document: Document): Alias | undefined {
	// `Alias.resolve` would search the whole document for each alias.
	const anchors = new Set<string>();
	const unresolved: Alias[] = [];
	visit(document, {
		Node(_, node) {
			if (isAlias(node) && !anchors.has(node.source)) unresolved.push(node);
			if (node.anchor) anchors.add(node.anchor);
		}
	});
	return unresolved[0];
}

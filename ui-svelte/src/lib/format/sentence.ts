/** Capitalizes the first letter of a text from the server, unless the text starts with one of `names`. */
export function sentence(text: string, names: readonly string[] = []): string {
	const [first = ''] = text.split(/[ ,:']/, 1);
	return names.includes(first) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

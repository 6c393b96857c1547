// The names of nodes, where there is little space.

/**
 * Shortens a name to `length` characters. The names in a cluster mostly differ in their last part, so that
 * stays: `orders-7d9f8b6c5-x2k4q` becomes `orders…x2k4q`.
 */
export function shorten(name: string, length = 12): string {
	if (name.length <= length) return name;
	const lastPart = name.length - 1 - name.lastIndexOf('-');
	const tail = Math.min(Math.max(lastPart, 2), length - 1);
	return `${name.slice(0, length - 1 - tail)}…${name.slice(-tail)}`;
}

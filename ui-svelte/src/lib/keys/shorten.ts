// How a key is shortened: by `KeyName` to fit its space, and by `keyLabel` within a sentence.
//
// Keys may differ in any segment, as `config/production/db/url` and `config/staging/db/url` do. So
// segments lose their middles first, the leading ones last, and whole segments go only after that.

import { visibleName } from '$lib/format/key';

/** The most characters of a key in a title, a message or a paragraph. */
export const LABEL_CHARACTERS_MAX = 80;

/** The fewest characters of a readable segment, with its slash: `pr…n/`. */
const SEGMENT_MIN = 5;
/** The segments at the start that are never left out. They usually name the owner of the key. */
const LEADING_SEGMENTS = 2;
/** Beyond this many characters, a leading segment is shortened like any other. */
const LEADING_MAX = 32;
const OMITTED = ['…', '/'];

/** The characters of a segment, with its slash. */
type Segment = readonly string[];

/** Returns the name of a key or a prefix for a title or a message. */
export function keyLabel(key: Uint8Array): string {
	return shorten(visibleName(key), LABEL_CHARACTERS_MAX);
}

/** Shortens a key to at most `columns` characters. */
export function shorten(text: string, columns: number): string {
	if ([...text].length <= columns) return text;

	const all = text.split(/(?<=\/)/).map((segment) => [...segment]);
	const segments = withoutSurplus(all, columns);

	const sized = segments.map((segment) => ({ segment, width: 0 }));
	let free = columns;

	/** Shares the free columns evenly among `some` segments, until each is whole or has `limit`. */
	function widen(some: typeof sized, limit: number): void {
		for (let width = 1; width <= limit; width += 1) {
			for (const one of some) {
				if (free === 0 || one.width >= Math.min(width, one.segment.length)) continue;
				one.width += 1;
				free -= 1;
			}
		}
	}

	widen(sized, SEGMENT_MIN);
	widen(sized.slice(-1), 2 * SEGMENT_MIN);
	widen(sized.slice(0, LEADING_SEGMENTS), LEADING_MAX);
	widen(sized, columns);
	return sized.map(({ segment, width }) => withoutMiddle(segment, width)).join('');
}

/** Leaves out the segments before the last one that have no room to be readable. */
function withoutSurplus(segments: readonly Segment[], columns: number): readonly Segment[] {
	const least = (segment: Segment) => Math.min(segment.length, SEGMENT_MIN);
	const kept = segments.slice(0, -1);
	const last = segments.at(-1) ?? [];

	let needed = Math.min(last.length, 2 * SEGMENT_MIN);
	for (const segment of kept) needed += least(segment);
	if (needed <= columns || kept.length <= LEADING_SEGMENTS) return segments;

	needed += OMITTED.length;
	while (needed > columns && kept.length > LEADING_SEGMENTS) needed -= least(kept.pop() ?? []);
	return [...kept, OMITTED, last];
}

/** Replaces the middle of a segment with an ellipsis, so that it has `width` characters. */
function withoutMiddle(segment: Segment, width: number): string {
	if (segment.length <= width) return segment.join('');
	if (width <= 1) return '…'.repeat(width);

	const end = Math.floor((width - 1) / 2);
	const start = width - 1 - end;
	return [...segment.slice(0, start), '…', ...segment.slice(segment.length - end)].join('');
}

/** Splits the name of a key after its last slash. A slash at the end belongs to the last part. */
export function keyParts(name: string): { above: string; own: string } {
	const at = name.slice(0, -1).lastIndexOf('/') + 1;
	return { above: name.slice(0, at), own: name.slice(at) };
}

/**
 * Returns the name of a key without what all keys of a list have in common: everything up to the
 * last slash of their `prefix`.
 */
export function nameBelow(key: Uint8Array, prefix?: Uint8Array): string {
	const common = prefix === undefined ? '' : visibleName(prefix).replace(/[^/]*$/, '');
	const whole = visibleName(key);
	const isBelow = whole.length > common.length && whole.startsWith(common);
	return isBelow ? whole.slice(common.length) : whole;
}

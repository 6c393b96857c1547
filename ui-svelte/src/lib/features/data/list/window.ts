/**
 * The loaded part of a long list: consecutive pages, of which the farthest are dropped.
 *
 * Pages are requested by key, not by position. So the offset of the first row is known only if the window was
 * reached from one end of the list.
 */

/** Rows per page. */
export const PAGE_ROWS = 200;
/** The most pages in a window. */
export const PAGES_MAX = 10;

export interface Window<T> {
	readonly pages: readonly (readonly T[])[];
	/** Whether nothing comes before the first row. */
	readonly atStart: boolean;
	/** Whether nothing comes after the last row. */
	readonly atEnd: boolean;
	/** The number of rows before the first one; null: unknown. */
	readonly offset: number | null;
}

export function begin<T>(rows: readonly T[], atStart: boolean, atEnd: boolean): Window<T> {
	return { pages: rows.length === 0 ? [] : [rows], atStart, atEnd, offset: atStart ? 0 : null };
}

export function rowsIn<T>(window: Window<T>): number {
	return window.pages.reduce((rows, page) => rows + page.length, 0);
}

/** Adds a page at the end; drops the first page if there are too many. */
export function append<T>(window: Window<T>, rows: readonly T[], atEnd: boolean): Window<T> {
	if (rows.length === 0) return { ...window, atEnd };
	const pages = [...window.pages, rows];
	if (pages.length <= PAGES_MAX) return { ...window, pages, atEnd };
	const dropped = pages.shift()?.length ?? 0;
	const offset = window.offset === null ? null : window.offset + dropped;
	return { pages, atStart: false, atEnd, offset };
}

/** Adds a page at the start; drops the last page if there are too many. */
export function prepend<T>(window: Window<T>, rows: readonly T[], atStart: boolean): Window<T> {
	const before = window.offset === null ? null : window.offset - rows.length;
	const offset = atStart ? 0 : before;
	if (rows.length === 0) return { ...window, atStart, offset };
	const pages = [rows, ...window.pages];
	const tooMany = pages.length > PAGES_MAX;
	if (tooMany) pages.pop();
	const atEnd = window.atEnd && !tooMany;
	return { pages, atStart, atEnd, offset };
}

/** Sets the offset of a window at the end of the list, given the total number of rows. */
export function located<T>(window: Window<T>, total: number): Window<T> {
	if (window.offset !== null || !window.atEnd) return window;
	return { ...window, offset: total - rowsIn(window) };
}

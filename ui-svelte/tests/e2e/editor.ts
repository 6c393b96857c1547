import type { Locator, Page } from '@playwright/test';

export const detail = (page: Page) => page.getByRole('region', { name: 'Key details' });
export const row = (page: Page, key: string) => page.locator(`[data-key="${key}"]`);

/** The editor of a value. */
export const editor = (parent: Page | Locator) =>
	parent.getByRole('textbox', { name: 'Value', exact: true });

/**
 * Replaces the text of the editor, as a user does.
 *
 * `fill` selects through the DOM, which CodeMirror notices only later: the old text may stay.
 */
export async function enterValue(parent: Page | Locator, text: string): Promise<void> {
	const field = editor(parent);
	await field.press('ControlOrMeta+a');
	await field.page().keyboard.insertText(text);
}

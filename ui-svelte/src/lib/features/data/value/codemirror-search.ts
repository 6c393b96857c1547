/** Search in the editor. The browser's own search finds only the lines that are drawn. */
import { openSearchPanel, searchKeymap } from '@codemirror/search';
import { StateEffect } from '@codemirror/state';
import { keymap, type EditorView } from '@codemirror/view';

const prepared = new WeakSet<EditorView>();

/** Opens the search panel of `view`. */
export function search(view: EditorView): void {
	if (!prepared.has(view)) {
		prepared.add(view);
		view.dispatch({ effects: StateEffect.appendConfig.of(keymap.of(searchKeymap)) });
	}
	openSearchPanel(view);
}

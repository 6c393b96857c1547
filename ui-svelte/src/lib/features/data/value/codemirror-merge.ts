/** The diff view, loaded only when values are compared. */
import { MergeView, unifiedMergeView } from '@codemirror/merge';
import { EditorState, type Extension } from '@codemirror/state';
import { EditorView } from '@codemirror/view';
import { common } from './codemirror-base';

export { loadLanguage } from './codemirror-base';

export interface Compared {
	readonly before: string;
	readonly after: string;
	readonly language: Extension;
	readonly columns: boolean;
}

/** Shows in `parent` the changes from `before` to `after`, in one column or side by side. */
export function compareTexts(
	parent: HTMLElement,
	{ before, after, language, columns }: Compared
): { destroy: () => void } {
	const readOnly = (label: string) => [...common(label), language, EditorState.readOnly.of(true)];
	// A changed line in a long file would otherwise be out of view.
	const options = { gutter: true, collapseUnchanged: { margin: 3 } };
	if (columns) {
		return new MergeView({
			parent,
			a: { doc: before, extensions: readOnly('Before') },
			b: { doc: after, extensions: readOnly('After') },
			...options
		});
	}
	const original = unifiedMergeView({ original: before, mergeControls: false, ...options });
	return new EditorView({ parent, doc: after, extensions: [readOnly('Diff'), original] });
}

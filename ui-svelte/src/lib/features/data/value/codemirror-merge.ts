/** The diff view, loaded only when values are compared. */
import { MergeView, unifiedMergeView } from '@codemirror/merge';
import { EditorState } from '@codemirror/state';
import { EditorView } from '@codemirror/view';
import { common, language } from './codemirror-base';

export interface Compared {
	readonly before: string;
	readonly after: string;
	readonly isJson: boolean;
	readonly columns: boolean;
}

/** Shows in `parent` the changes from `before` to `after`, in one column or side by side. */
export function compareTexts(
	parent: HTMLElement,
	{ before, after, isJson, columns }: Compared
): { destroy: () => void } {
	const readOnly = (label: string) => [
		...common(label),
		language(isJson),
		EditorState.readOnly.of(true)
	];
	if (columns) {
		return new MergeView({
			parent,
			a: { doc: before, extensions: readOnly('Before') },
			b: { doc: after, extensions: readOnly('After') },
			gutter: true
		});
	}
	const original = unifiedMergeView({ original: before, mergeControls: false, gutter: true });
	return new EditorView({ parent, doc: after, extensions: [readOnly('Diff'), original] });
}

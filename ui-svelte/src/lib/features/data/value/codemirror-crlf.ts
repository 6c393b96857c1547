/**
 * Keeps the cursor from splitting a CRLF. A text with mixed line endings is edited as it is stored,
 * and CodeMirror then treats each CR as the last character of its line.
 */
import { EditorSelection, EditorState, type Extension } from '@codemirror/state';
import { Decoration, EditorView } from '@codemirror/view';

/** Makes the arrow keys, Backspace and Delete treat a CRLF as one character. */
const atomicPairs = EditorView.atomicRanges.of(({ state }) => {
	const line = state.doc.lineAt(state.selection.main.head);
	const starts = [line.from - 2, line.to - 1].filter((at) => state.sliceDoc(at, at + 2) === '\r\n');
	return Decoration.set(starts.map((at) => Decoration.mark({}).range(at, at + 2)));
});

/** Moves a cursor that End or a click has placed after the CR to before it. */
const cursorBeforePair = EditorState.transactionFilter.of((transaction) => {
	const outside = (at: number) =>
		transaction.newDoc.sliceString(at - 1, at + 1) === '\r\n' ? at - 1 : at;
	const { anchor, head } = transaction.newSelection.main;
	if (outside(anchor) === anchor && outside(head) === head) return transaction;

	const selection = EditorSelection.single(outside(anchor), outside(head));
	return [transaction, { selection, sequential: true }];
});

export const keepCrlfTogether: Extension = [atomicPairs, cursorBeforePair];

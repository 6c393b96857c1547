/** The configuration that the editor and the diff view share. */
import { json } from '@codemirror/lang-json';
import { HighlightStyle, syntaxHighlighting } from '@codemirror/language';
import { EditorState, type Extension } from '@codemirror/state';
import { EditorView, drawSelection, highlightSpecialChars, lineNumbers } from '@codemirror/view';
import { tags } from '@lezer/highlight';

const theme = EditorView.theme({
	'&': { height: '100%', backgroundColor: 'var(--surface)', color: 'var(--text)' },
	// The surrounding element has the outline: the gutter would cover a part of this one.
	'&.cm-focused': { outline: 'none' },
	'.cm-scroller': {
		fontFamily: 'var(--font-mono, ui-monospace, monospace)',
		fontSize: '0.75rem',
		lineHeight: '1.25rem'
	},
	'.cm-content': { caretColor: 'var(--accent)' },
	'.cm-cursor': { borderLeftColor: 'var(--accent)' },
	'.cm-gutters': {
		backgroundColor: 'var(--surface)',
		color: 'var(--text-3)',
		border: 'none'
	},
	'.cm-selectionBackground, &.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground':
		{ backgroundColor: 'var(--accent-soft)' },
	'.cm-panels': { backgroundColor: 'var(--inset)', color: 'var(--text)' },
	'.cm-specialChar': { color: 'var(--crit)' },
	'.cm-json-error': {
		textDecoration: 'underline wavy var(--crit)',
		backgroundColor: 'var(--crit-soft)'
	},
	'&.cm-merge-b .cm-changedLine, .cm-changedLine, .cm-inlineChangedLine': {
		backgroundColor: 'var(--ok-soft)'
	},
	'&.cm-merge-b .cm-changedText, .cm-changedText': {
		background: 'none',
		textDecoration: 'underline 2px var(--ok)'
	},
	'&.cm-merge-a .cm-changedLine': { backgroundColor: 'var(--crit-soft)' },
	'&.cm-merge-a .cm-changedText': {
		background: 'none',
		textDecoration: 'underline 2px var(--crit)'
	},
	'.cm-deletedChunk': { backgroundColor: 'var(--crit-soft)' },
	'.cm-deletedChunk .cm-deletedText': {
		background: 'none',
		textDecoration: 'underline 2px var(--crit)'
	}
});

const colours = syntaxHighlighting(
	HighlightStyle.define([
		{ tag: tags.string, color: 'var(--ok)' },
		{ tag: tags.number, color: 'var(--warn)' },
		{ tag: [tags.bool, tags.null], color: 'var(--accent)' },
		{ tag: tags.propertyName, color: 'var(--text)' }
	])
);

/** The colours of JSON, or none. */
export const language = (isJson: boolean): Extension => (isJson ? json() : []);

export function common(label: string): Extension[] {
	return [
		// Otherwise opening the editor would normalize the line breaks.
		EditorState.lineSeparator.of('\n'),
		theme,
		colours,
		lineNumbers(),
		highlightSpecialChars(),
		drawSelection(),
		EditorView.lineWrapping,
		EditorView.contentAttributes.of({ 'aria-label': label })
	];
}

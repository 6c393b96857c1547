/** The configuration that the editor and the diff view share. */
import { HighlightStyle, StreamLanguage, syntaxHighlighting } from '@codemirror/language';
import { EditorState, type Extension } from '@codemirror/state';
import { EditorView, drawSelection, highlightSpecialChars, lineNumbers } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import type { Syntax } from './syntax';

const theme = EditorView.theme({
	'&': { height: '100%', backgroundColor: 'var(--surface)', color: 'var(--text)' },
	// The surrounding element has the outline: the gutter would cover a part of this one.
	'&.cm-focused': { outline: 'none' },
	'.cm-scroller': {
		fontFamily: 'var(--font-mono, ui-monospace, monospace)',
		fontSize: '0.8125rem',
		fontVariantLigatures: 'none',
		lineHeight: '1.25rem'
	},
	'.cm-content': { caretColor: 'var(--accent)', padding: '0.5rem 0' },
	'.cm-lineNumbers .cm-gutterElement': { padding: '0 0.5rem 0 1rem' },
	'.cm-cursor': { borderLeftColor: 'var(--accent)' },
	'.cm-gutters': {
		backgroundColor: 'var(--surface)',
		color: 'var(--text-3)',
		border: 'none'
	},
	'.cm-selectionBackground, &.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground':
		{ backgroundColor: 'var(--accent-soft)' },
	'.cm-panels': { backgroundColor: 'var(--inset)', color: 'var(--text)' },
	'.cm-panels-bottom': { borderColor: 'var(--line)' },
	'.cm-textfield, .cm-button': {
		background: 'var(--surface)',
		border: '1px solid var(--line-strong)',
		borderRadius: '0.375rem',
		fontSize: '0.75rem'
	},
	'.cm-collapsedLines': { background: 'var(--inset)', color: 'var(--text-2)' },
	'.cm-trailingSpace': { backgroundColor: 'var(--warn-line)' },
	'.cm-specialChar': { color: 'var(--crit)' },
	'.cm-syntax-error': {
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

const colors = syntaxHighlighting(
	HighlightStyle.define([
		{ tag: tags.string, color: 'var(--ok)' },
		{ tag: tags.number, color: 'var(--warn)' },
		{
			tag: [tags.bool, tags.null, tags.atom, tags.labelName, tags.typeName],
			color: 'var(--learn)'
		},
		{ tag: tags.propertyName, color: 'var(--accent)' },
		{ tag: [tags.comment, tags.meta], color: 'var(--text-3)' }
	])
);

/** Where indentation has meaning, a wrapped line would look wrongly indented. */
const noWrapping = EditorView.theme({
	'.cm-content.cm-lineWrapping': { whiteSpace: 'pre', flexShrink: 0 }
});

const LANGUAGES: Record<Syntax, () => Promise<Extension>> = {
	JSON: async () => (await import('@codemirror/lang-json')).json(),
	YAML: async () => [(await import('@codemirror/lang-yaml')).yaml(), noWrapping],
	TOML: async () => StreamLanguage.define((await import('@codemirror/legacy-modes/mode/toml')).toml)
};

/** Loads the highlighting for a syntax. If that fails, the text is shown without colors. */
export async function loadLanguage(syntax: Syntax | null): Promise<Extension> {
	return syntax === null ? [] : LANGUAGES[syntax]().catch(() => []);
}

export function common(label: string): Extension[] {
	return [
		// Otherwise opening the editor would normalize the line breaks.
		EditorState.lineSeparator.of('\n'),
		theme,
		colors,
		lineNumbers(),
		highlightSpecialChars(),
		drawSelection(),
		EditorView.lineWrapping,
		EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' })
	];
}

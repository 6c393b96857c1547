/** The text editor and viewer. It is large, so it is loaded when the first value is opened. */
import { defaultKeymap, history, historyKeymap, selectAll } from '@codemirror/commands';
import { bracketMatching } from '@codemirror/language';
import { Compartment, EditorState, StateEffect, StateField } from '@codemirror/state';
import {
	Decoration,
	EditorView,
	highlightTrailingWhitespace,
	keymap,
	type DecorationSet
} from '@codemirror/view';
import { common, loadLanguage } from './codemirror-base';
import { keepCrlfTogether } from './codemirror-crlf';
import { toLf } from './line-endings';
import type { Syntax } from './syntax';

export interface EditorOptions {
	readonly parent: HTMLElement;
	readonly text: string;
	readonly readonly: boolean;
	readonly label: string;
	readonly topLine: number;
	readonly onscroll: (topLine: number) => void;
	readonly onchange: (text: string) => void;
	readonly onsave: () => void;
}

export interface TextEditor {
	focus(): void;
	/** Replaces the text, if it differs. */
	setText(text: string): void;
	/** Highlights the text, once the language has loaded. */
	setSyntax(syntax: Syntax | null): Promise<void>;
	/** Moves the cursor to an offset, and scrolls to it. */
	reveal(at: number): void;
	/** Marks the character at an offset; null: none. */
	markError(at: number | null): void;
	destroy(): void;
}

const setError = StateEffect.define<number | null>();

const errorMark = StateField.define<DecorationSet>({
	create: () => Decoration.none,
	update(marks, { changes, effects, newDoc }) {
		let now = marks.map(changes);
		for (const effect of effects) {
			if (!effect.is(setError)) continue;
			// At the end there is no character to mark, so the last one is.
			const at = Math.min(effect.value ?? 0, newDoc.length - 1);
			const mark = Decoration.mark({ class: 'cm-syntax-error' });
			now =
				effect.value === null || at < 0
					? Decoration.none
					: Decoration.set([mark.range(at, at + 1)]);
		}
		return now;
	},
	provide: (field) => EditorView.decorations.from(field)
});

const viewing = [
	EditorState.readOnly.of(true),
	EditorView.editable.of(false),
	keymap.of([{ key: 'Mod-a', run: selectAll }])
];

const editing = [
	history(),
	bracketMatching(),
	keepCrlfTogether,
	// A Windows clipboard has CRLF, which would give an LF value mixed line endings.
	EditorView.clipboardInputFilter.of((text, { doc }) => {
		const usesLf = doc.lines > 1 && !doc.toString().includes('\r');
		return usesLf ? toLf(text) : text;
	}),
	// Tab is not bound: it moves the focus out of the editor, as in any field.
	keymap.of([...defaultKeymap, ...historyKeymap])
];

/** Loads and opens the search; does nothing if it cannot be loaded. */
async function search(view: EditorView): Promise<void> {
	const found = await import('./codemirror-search').catch(() => null);
	found?.search(view);
}

function topLineOf(view: EditorView): number {
	return view.state.doc.lineAt(view.lineBlockAtHeight(view.scrollDOM.scrollTop).from).number;
}

function scrollToLine(view: EditorView, line: number): void {
	const { doc } = view.state;
	const anchor = doc.line(Math.min(line, doc.lines)).from;
	view.dispatch({
		selection: { anchor },
		effects: EditorView.scrollIntoView(anchor, { y: 'start' })
	});
}

/** Creates an editor in `parent`. */
export function edit(options: EditorOptions): TextEditor {
	const { parent, text, label, onchange, onsave } = options;
	let current = text;
	let latestSyntax: Syntax | null = null;
	const colors = new Compartment();
	const view = new EditorView({
		parent,
		doc: text,
		extensions: [
			errorMark,
			...common(label),
			colors.of([]),
			highlightTrailingWhitespace(),
			options.readonly ? viewing : editing,
			keymap.of([
				{
					key: 'Mod-s',
					preventDefault: true,
					run: () => {
						onsave();
						return true;
					}
				},
				{
					key: 'Mod-f',
					preventDefault: true,
					run: (view) => {
						void search(view);
						return true;
					}
				}
			]),
			EditorView.domEventObservers({ scroll: (_, view) => options.onscroll(topLineOf(view)) }),
			EditorView.updateListener.of((update) => {
				if (!update.docChanged) return;
				current = update.state.doc.toString();
				onchange(current);
			})
		]
	});
	if (options.topLine > 1) scrollToLine(view, options.topLine);

	return {
		focus: () => view.focus(),
		setText(wanted) {
			if (wanted === current) return;

			// Replacing the whole text loses the scroll position.
			const line = topLineOf(view);
			view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: wanted } });
			if (line > 1) scrollToLine(view, line);
		},
		async setSyntax(syntax) {
			latestSyntax = syntax;
			const language = await loadLanguage(syntax);
			if (syntax === latestSyntax) view.dispatch({ effects: colors.reconfigure(language) });
		},
		reveal(at) {
			view.dispatch({
				selection: { anchor: at },
				effects: EditorView.scrollIntoView(at, { y: 'center' })
			});
		},
		markError: (at) => view.dispatch({ effects: setError.of(at) }),
		destroy: () => view.destroy()
	};
}

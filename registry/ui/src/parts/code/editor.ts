/** The text editor, which is loaded when a value is first shown. */

import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { bracketMatching, indentOnInput, StreamLanguage } from "@codemirror/language";
import { toml } from "@codemirror/legacy-modes/mode/toml";
import { yaml } from "@codemirror/legacy-modes/mode/yaml";
import { diff, MergeView, unifiedMergeView } from "@codemirror/merge";
import { Compartment, EditorState, StateEffect, StateField, Text, type Extension } from "@codemirror/state";
import {
  Decoration, drawSelection, EditorView, gutter, GutterMarker, highlightActiveLine, highlightSpecialChars,
  keymap, lineNumbers, type DecorationSet,
} from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { language } from "../../lib/words";
import { lineEndOf, withLineEndsOf, type Format } from "../../lib/value";
import { hcl } from "./hcl";
import { json } from "./json";
import { looks } from "./looks";
import { findMistakes, type LineProblem } from "./mistakes";

export interface Options {
  label: string;
  text: string;
  format: Format;
  /** Called with the text after each change. Without it the text cannot be edited. */
  onEdit?: (text: string) => void;
  /** Called with the first mistake and its line, or null. */
  onProblem?: (problem: LineProblem) => void;
  /** The author of each line. */
  authors?: readonly string[];
  takesFocus?: boolean;
}

const LANGUAGES: Record<Format, Extension> = {
  json: StreamLanguage.define(json),
  yaml: StreamLanguage.define({ ...yaml, tokenTable: { atom: tags.propertyName } }),
  toml: StreamLanguage.define(toml),
  hcl: StreamLanguage.define(hcl),
  plain: [],
};

const PHRASES = {
  "$ unchanged lines": "$ 行未更改",
  "$ more lines": "还有 $ 行",
  "Revert this chunk": "采用左侧的内容",
  "Control character": "控制字符",
};

/** The Content-Security-Policy forbids style elements. In a shadow root the editor needs none. */
function rootIn(host: HTMLElement): ShadowRoot {
  const root = host.shadowRoot ?? host.attachShadow({ mode: "open" });
  root.replaceChildren();
  return root;
}

function common({ label, format, onEdit }: Options): Extension[] {
  return [
    looks,
    lineNumbers(),
    highlightSpecialChars(),
    EditorView.lineWrapping,
    EditorView.contentAttributes.of({ "aria-label": label }),
    language === "zh" ? EditorState.phrases.of(PHRASES) : [],
    LANGUAGES[format],
    onEdit ? editing(onEdit) : [EditorState.readOnly.of(true), EditorView.editable.of(false), EditorView.contentAttributes.of({ tabindex: "0" })],
  ];
}

/** Left to Chromium, typing over coloured text makes an inline style, which the Content-Security-Policy forbids. */
const typingOver = EditorView.domEventHandlers({
  beforeinput({ inputType, data }, view) {
    if (inputType !== "insertText" || !data || view.state.selection.main.empty) return false;
    view.dispatch(view.state.replaceSelection(data.replace(/\r?\n/g, view.state.lineBreak)), { userEvent: "input.type", scrollIntoView: true });
    return true;
  },
});

function editing(onEdit: (text: string) => void): Extension[] {
  return [
    history(),
    typingOver,
    drawSelection(),
    highlightActiveLine(),
    bracketMatching(),
    indentOnInput(),
    keymap.of([...defaultKeymap, ...historyKeymap]),
    EditorView.updateListener.of((update) => {
      if (update.docChanged) onEdit(update.state.sliceDoc());
    }),
  ];
}

class Author extends GutterMarker {
  constructor(readonly name: string) {
    super();
  }
  override eq(other: Author): boolean {
    return other.name === this.name;
  }
  override toDOM(): Node {
    return document.createTextNode(this.name);
  }
}

const authorsOf = (names: readonly string[] | undefined): Extension =>
  names
    ? gutter({
        class: "cm-authors",
        lineMarker: (view, line) => new Author(names[view.state.doc.lineAt(line.from).number - 1] ?? ""),
      })
    : [];

/** Highlights lines that another user has just changed. */
const setNews = StateEffect.define<DecorationSet>();
const news = StateField.define<DecorationSet>({
  create: () => Decoration.none,
  update: (marks, change) => change.effects.find((each) => each.is(setNews))?.value ?? marks.map(change.changes),
  provide: (field) => EditorView.decorations.from(field),
});

export class Editor {
  readonly #view: EditorView;
  readonly #authors = new Compartment();
  readonly #options: Options;
  /** The line ending that typed and pasted lines get. */
  #lineEnd: string | null = null;

  constructor(host: HTMLElement, options: Options) {
    const root = rootIn(host);
    this.#options = options;
    this.#view = new EditorView({ state: this.#stateOf(options.text), parent: root, root });
    if (options.onEdit && options.takesFocus) this.#view.focus();
  }

  #stateOf(text: string): EditorState {
    const { onEdit, onProblem, format, authors } = this.#options;
    this.#lineEnd = lineEndOf(text);
    const mistakes = onProblem ? findMistakes(format, onProblem) : [];
    // Escape and then Tab leaves the editor. Escape closes a dialog, so in `compare` Tab has to leave.
    const editable = onEdit ? [keymap.of([indentWithTab]), EditorState.lineSeparator.of(this.#lineEnd ?? "\n")] : [];
    const options = { ...this.#options, onEdit: onEdit && ((edited: string) => onEdit(withLineEndsOf(text, edited))) };
    return EditorState.create({ doc: text, extensions: [this.#authors.of(authorsOf(authors)), common(options), editable, mistakes, news] });
  }

  /** Replaces the text where it differs, and marks what is new if `isNews`. */
  replace(text: string, isNews = false): void {
    const { state } = this.#view;
    if (state.sliceDoc() === text) return;
    if (this.#options.onEdit && this.#lineEnd && lineEndOf(text) !== this.#lineEnd) return this.#view.setState(this.#stateOf(text));
    const after = state.toText(text);
    const changes = diff(state.doc.toString(), after.toString(), { scanLimit: 500 });
    const lines = new Set(
      changes.flatMap(({ fromB, toB }) => {
        const [first, last] = [after.lineAt(fromB).number, after.lineAt(toB).number];
        return Array.from({ length: last - first + 1 }, (_, at) => after.line(first + at).from);
      }),
    );
    const mark = Decoration.line({ class: "cm-news" });
    const marks = isNews ? Decoration.set([...lines].map((from) => mark.range(from)), true) : Decoration.none;
    this.#view.dispatch({
      changes: changes.map(({ fromA, toA, fromB, toB }) => ({ from: fromA, to: toA, insert: after.slice(fromB, toB) })),
      effects: setNews.of(marks),
    });
  }

  setAuthors(names: readonly string[] | undefined): void {
    this.#view.dispatch({ effects: this.#authors.reconfigure(authorsOf(names)) });
  }

  /** Moves the cursor to this offset. */
  goTo(offset: number): void {
    const anchor = Math.min(offset, this.#view.state.doc.length);
    this.#view.dispatch({ selection: { anchor }, effects: EditorView.scrollIntoView(anchor, { y: "center" }) });
    this.#view.focus();
  }

  destroy(): void {
    this.#view.destroy();
  }
}

/** The unified view offers only "Undo", not "Accept". */
function undoButton(type: "accept" | "reject", run: (event: MouseEvent) => void): HTMLElement {
  const button = document.createElement("button");
  button.textContent = language === "zh" ? "撤销" : "Undo";
  button.hidden = type === "accept";
  button.onmousedown = run;
  return button;
}

/**
 * Shows the difference of two texts, side by side if `isWide`. If the second is editable, each
 * change has a revert button. Returns a function that destroys the view.
 *
 * A CR is shown as a character, unless all lines of both texts end alike. So a change of line ends
 * is visible, and a reverted change gets its own line ends back.
 */
export function compare(host: HTMLElement, first: string, { text: second, onEdit, ...rest }: Options, isWide: boolean): () => void {
  const root = rootIn(host);
  const collapseUnchanged = { margin: 3, minSize: 6 };
  const areAlike = !first || !second || lineEndOf(first) === lineEndOf(second);
  const model = areAlike ? second || first : "";
  const [before, text] = [first, second].map((each) => (lineEndOf(model) ? each.replaceAll("\r\n", "\n") : each)) as [string, string];
  const options = { ...rest, text, onEdit: onEdit && ((edited: string) => onEdit(withLineEndsOf(model, edited))) };
  const separator = EditorState.lineSeparator.of("\n");
  const extensions = [common(options), separator];
  if (!isWide) {
    const mergeControls = !!options.onEdit && undoButton;
    const merge = unifiedMergeView({ original: Text.of(before.split("\n")), mergeControls, collapseUnchanged });
    const view = new EditorView({ doc: options.text, extensions: [extensions, merge], parent: root, root });
    return () => view.destroy();
  }
  const view = new MergeView({
    a: { doc: before, extensions: [common({ ...options, onEdit: undefined }), separator] },
    b: { doc: options.text, extensions },
    parent: root,
    root,
    collapseUnchanged,
    ...(options.onEdit && { revertControls: "a-to-b" as const }),
  });
  return () => view.destroy();
}

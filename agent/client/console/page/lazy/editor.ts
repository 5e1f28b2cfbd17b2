/** The text editor. CodeMirror is a separate bundle, which widgets/editor.tsx loads on first use. */
import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { search, searchKeymap } from "@codemirror/search";
import { EditorState, StateEffect, StateField } from "@codemirror/state";
import {
  Decoration,
  type DecorationSet,
  EditorView,
  highlightActiveLineGutter,
  highlightSpecialChars,
  keymap,
  lineNumbers,
} from "@codemirror/view";
import { tags } from "@lezer/highlight";

/** Each `id` has its own selection and undo history. A document without `onChange` is read-only. */
export type Document = {
  id: string;
  label: string;
  text: string;
  isYaml: boolean;
  onChange?: ((text: string) => void) | undefined;
};
export type Editor = {
  show(document: Document): void;
  /** Highlights the lines that have problems. */
  mark(lines: readonly number[]): void;
  goTo(line: number, column: number): void;
  close(): void;
};

const CONTROL = {
  border: "1px solid var(--edge)",
  borderRadius: "0.3rem",
  background: "var(--raised)",
  fontSize: "inherit",
};
const THEME = EditorView.theme({
  "&": { maxHeight: "55vh", font: "0.9rem var(--mono)" },
  "&.cm-focused": { outline: "2px solid var(--accent)" },
  ".cm-scroller": { overflow: "auto", fontFamily: "inherit", lineHeight: "1.5" },
  ".cm-content, .cm-gutter": { minHeight: "16rem" },
  ".cm-content": { caretColor: "var(--text) !important" },
  ".cm-gutters": { background: "var(--ground)", color: "var(--quiet)", borderColor: "var(--line)" },
  ".cm-activeLineGutter": { background: "var(--sunken)", color: "var(--text)" },
  ".cm-panels": { background: "var(--ground)", color: "inherit", borderColor: "var(--line)" },
  ".cm-textfield, .cm-button": CONTROL,
  ".cm-searchMatch": { background: "var(--warning-tint)" },
  ".cm-specialChar": { color: "var(--critical)" },
  ".cm-problem": { background: "var(--critical-tint)" },
});
const COLOURS = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: [tags.string, tags.attributeValue], color: "var(--healthy)" },
  { tag: [tags.labelName, tags.typeName, tags.keyword], color: "var(--warning)" },
  { tag: tags.comment, color: "var(--quiet)", fontStyle: "italic" },
]);

const setMarks = StateEffect.define<DecorationSet>();
const marks = StateField.define<DecorationSet>({
  create: () => Decoration.none,
  update: (value, { effects, changes }) =>
    effects.find((effect) => effect.is(setMarks))?.value ?? value.map(changes),
  provide: (field) => EditorView.decorations.from(field),
});

export function openEditor(parent: HTMLElement): Editor {
  const nonce = EditorView.cspNonce.of(document.documentElement.dataset["styleNonce"] ?? "");
  const view = new EditorView({ parent, extensions: nonce });
  const states = new Map<string, { state: EditorState; text: string }>();
  let shown: Document | undefined;
  let isReplacing = false;

  const onUpdate = EditorView.updateListener.of(({ docChanged, state: { doc } }) => {
    if (!docChanged || !shown || isReplacing) return;
    // CodeMirror drops the carriage returns of a Windows file.
    const text = doc.sliceString(0, doc.length, shown.text.includes("\r\n") ? "\r\n" : "\n");
    shown = { ...shown, text };
    shown.onChange?.(text);
  });
  const createState = ({ text, isYaml, onChange }: Document) =>
    EditorState.create({
      doc: text,
      extensions: [
        [nonce, THEME, marks, onUpdate, syntaxHighlighting(COLOURS), isYaml ? yaml() : []],
        [lineNumbers(), highlightActiveLineGutter(), highlightSpecialChars(), history(), search()],
        keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
        onChange ? keymap.of([indentWithTab]) : EditorState.readOnly.of(true),
        EditorView.contentAttributes.of(() => ({
          "aria-label": shown?.label ?? "",
          tabindex: "0",
        })),
      ],
    });
  const lineAt = (number: number) =>
    view.state.doc.line(Math.max(1, Math.min(number, view.state.doc.lines)));

  return {
    show: (next) => {
      const last = shown;
      let text = last?.text;
      shown = next;
      if (next.id !== last?.id) {
        if (last) states.set(last.id, { state: view.state, text: last.text });
        const saved = states.get(next.id) ?? { state: createState(next), text: next.text };
        view.setState(saved.state);
        text = saved.text;
      }
      if (text === next.text && next.label === last?.label) return;
      if (text === next.text) return view.dispatch();
      // A transaction, so that the user can undo an upload.
      isReplacing = true;
      view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: next.text } });
      isReplacing = false;
    },
    mark: (lines) => {
      const mark = Decoration.line({ class: "cm-problem" });
      const ranges = lines.map((line) => mark.range(lineAt(line).from));
      view.dispatch({ effects: setMarks.of(Decoration.set(ranges, true)) });
    },
    goTo: (line, column) => {
      const { from, to } = lineAt(line);
      const anchor = Math.min(from + Math.max(0, column - 1), to);
      const effects = EditorView.scrollIntoView(anchor, { y: "center" });
      view.dispatch({ selection: { anchor }, effects });
      view.focus();
    },
    close: () => view.destroy(),
  };
}

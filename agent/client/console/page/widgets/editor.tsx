/** @jsxImportSource hono/jsx/dom */
/** A text editor with a tab for each file. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import type { Document, Editor } from "../lazy/editor.ts";
import { Loading, Notice } from "../ui/index.ts";

const EDITOR = "./editor.js";

export type EditorTab = Document & { isChanged?: boolean; problemLines?: readonly number[] };
/** Each new object moves the cursor, even to the same position. */
export type Cursor = { line: number; column: number };

export function FileEditor(props: {
  tabs: readonly EditorTab[];
  current: string;
  onSelect: (id: string) => void;
  cursor?: Cursor | undefined;
}) {
  const { tabs, onSelect, cursor } = props;
  const tab = tabs.find(({ id }) => id === props.current) ?? tabs[0];
  const element = useRef<HTMLDivElement>(null);
  const [editor, setEditor] = useState<Editor | undefined>(undefined);
  const [problem, setProblem] = useState("");
  useLayoutEffect(() => {
    let opened: Editor | undefined;
    let isUnmounted = false;
    const open = async () => {
      const { openEditor } = (await import(EDITOR)) as typeof import("../lazy/editor.ts");
      if (isUnmounted || !element.current) return;
      opened = openEditor(element.current);
      setEditor(opened);
    };
    open().catch((error: unknown) => setProblem(`Failed to load the editor: ${String(error)}`));
    return () => {
      isUnmounted = true;
      opened?.close();
    };
  }, []);
  useLayoutEffect(() => tab && editor?.show(tab), [editor, tab]);
  const lines = tab?.problemLines ?? [];
  useLayoutEffect(() => editor?.mark(lines), [editor, tab?.id, lines.join()]);
  useLayoutEffect(() => cursor && editor?.goTo(cursor.line, cursor.column), [cursor]);
  return (
    <div class="editor">
      <div class="file-tabs" role="group" aria-label="Files">
        {tabs.map(({ id, label, isChanged, problemLines = [] }) => (
          <button
            key={id}
            type="button"
            class={problemLines.length > 0 ? "problem" : undefined}
            aria-pressed={id === tab?.id ? "true" : "false"}
            onClick={() => onSelect(id)}
          >
            {isChanged ? `${label} (edited)` : label}
          </button>
        ))}
      </div>
      <div ref={element} />
      {editor ? null : problem === "" ? <Loading /> : <Notice level="critical">{problem}</Notice>}
    </div>
  );
}

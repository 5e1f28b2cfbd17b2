/** The unsaved state of the stack editor. A draft lasts until it is deployed or discarded, or the tab is closed. */
import type { ComposeFile, StackEdit, StackSource } from "../../messages/stacks.ts";
import type { Pair } from "../ui/index.ts";
import type { EditorTab } from "../widgets/editor.tsx";

export const REFERENCE_KINDS = { env: "Env file", config: "Config", secret: "Secret" };

/** `text` is absent for an uploaded file. */
export type Content = { base64: string; text?: string };

export type Draft = {
  name: string;
  source: StackSource;
  files: ComposeFile[];
  /** The variables whose values the browser knows. */
  pairs: Pair[];
  /** New values for the other variables. An empty value keeps the stored one. */
  hidden: ReadonlyMap<string, string>;
  /** The new and changed referenced files, by path. */
  contents: ReadonlyMap<string, Content>;
  rollsBack: boolean;
  canaryTasks: string;
};

/** The drafts by the name in the editor's address, which is empty for a new stack. */
export const drafts = new Map<string, Draft>();

addEventListener("beforeunload", (event) => {
  if (drafts.values().some(isEdited)) event.preventDefault();
});

export function draftOf(name: string, source: StackSource): Draft {
  return {
    name,
    source,
    files: filesOf(source),
    pairs: source.variables.flatMap(({ name: key, value }) =>
      value === undefined ? [] : { key, value },
    ),
    hidden: new Map(),
    contents: new Map(),
    // As `shoal deploy` does.
    rollsBack: source.isProject,
    canaryTasks: "",
  };
}

function filesOf({ files }: StackSource): ComposeFile[] {
  return files.length > 0 ? files : [{ name: "compose.yaml", text: "" }];
}

export function editOf(draft: Draft): StackEdit {
  const { source, files, pairs, hidden, contents, rollsBack, canaryTasks } = draft;
  const stored = new Map(source.variables.map(({ name, value }) => [name, value]));
  const given = new Map([...hidden].filter(([, value]) => value !== ""));
  for (const { key, value } of pairs) if (key !== "") given.set(key, value);
  return {
    base: source.base,
    files,
    variables: Object.fromEntries([...given].filter(([name, value]) => stored.get(name) !== value)),
    unset: [...stored].flatMap(([name, value]) =>
      value === undefined || given.has(name) ? [] : name,
    ),
    contents: Object.fromEntries([...contents].map(([path, { base64 }]) => [path, base64])),
    rollsBack,
    canaryTasks: canaryTasks === "" ? undefined : Number(canaryTasks),
  };
}

function hasEditedFiles({ files, source }: Draft): boolean {
  const stored = filesOf(source);
  return (
    files.length !== stored.length ||
    files.some(({ name, text }, i) => name !== stored[i]?.name || text !== stored[i].text)
  );
}

export function isEdited(draft: Draft): boolean {
  const { variables, unset } = editOf(draft);
  const count = Object.keys(variables).length + unset.length + draft.contents.size;
  return count > 0 || hasEditedFiles(draft);
}

/** Applies the edits to a newer revision. Edited Compose files replace that revision's, as the review then shows. */
export function rebased(draft: Draft, source: StackSource): Draft {
  const { variables, unset } = editOf(draft);
  const next = draftOf(draft.name, source);
  const values = new Map(next.pairs.map(({ key, value }) => [key, value]));
  for (const name of unset) values.delete(name);
  for (const { key, value } of draft.pairs)
    if (Object.hasOwn(variables, key)) values.set(key, value);
  const isComplete = source.hasInputs;
  return {
    ...draft,
    source,
    files: hasEditedFiles(draft) || !source.base ? draft.files : next.files,
    pairs: isComplete ? [...values].map(([key, value]) => ({ key, value })) : draft.pairs,
  };
}

/** Tab IDs of Compose files start with a NUL, so that they cannot collide with the paths of referenced files. */
export function composeTabId(index: number): string {
  return `\0${index}`;
}

export function composeTabs(files: readonly ComposeFile[]): EditorTab[] {
  return files.map(({ name, text }, index) => ({
    id: composeTabId(index),
    label: name,
    text,
    isYaml: true,
  }));
}

export function isYaml(path: string): boolean {
  return /\.ya?ml$/i.test(path);
}

export function base64Of(bytes: Uint8Array): string {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

export function textContent(text: string): Content {
  return { text, base64: base64Of(new TextEncoder().encode(text)) };
}

/** The keys of `shoal top`. */
import type { Key } from "node:readline";
import type { ClusterCopyState } from "../model/cluster-state.ts";
import type { Action } from "../messages/action.ts";
import type { LogQuery } from "../messages/logs.ts";
import {
  COLUMNS,
  LISTS,
  type Prompt,
  type Row,
  selectedIndex,
  stateOfList,
  type TopState,
  type View,
} from "./state.ts";

export type Effect =
  | { type: "quit" }
  | { type: "suspend" }
  | { type: "log"; kind: LogQuery["kind"]; id: string }
  | { type: "shell"; container: string }
  | { type: "act"; action: Action };
export type KeyResult = { state: TopState; effect?: Effect };

const MOVES = new Map([
  ["up", -1],
  ["k", -1],
  ["down", 1],
  ["j", 1],
  ["pageup", -10],
  ["pagedown", 10],
  ["home", Number.NEGATIVE_INFINITY],
  ["end", Number.POSITIVE_INFINITY],
]);
const INPUT_LENGTH_MAX = 100;
const REPLICA_DIGITS_MAX = 6;

/** Names a key press of node:readline: the character that it types, or a name such as `return` or `ctrl-c`. */
export function keyName(text: string | undefined, key: Key): string {
  if (key.ctrl) return `ctrl-${key.name ?? ""}`;
  if (text !== undefined && isCharacter(text)) return text;
  return key.name === "enter" ? "return" : (key.name ?? "");
}

function isCharacter(key: string): boolean {
  return /^\P{Cc}$/u.test(key);
}

export function pressKey(
  before: TopState,
  key: string,
  rows: readonly Row[],
  cluster: ClusterCopyState,
): KeyResult {
  if (key === "ctrl-c") return { state: before, effect: { type: "quit" } };
  if (key === "ctrl-z") return { state: before, effect: { type: "suspend" } };
  const { prompt, ...rest } = before;
  const state = { ...rest, message: "" };
  if (prompt) return answerPrompt(state, prompt, key);
  return pressListKey(state, key.toLowerCase(), rows, cluster);
}

/** `state` no longer has the prompt. */
function answerPrompt(state: TopState, prompt: Prompt, key: string): KeyResult {
  if (prompt.type === "help") return { state };
  if (prompt.type === "confirm") {
    if (key.toLowerCase() !== "y") return { state };
    return { state, effect: { type: "act", action: prompt.action } };
  }
  if (prompt.type === "filter") {
    if (key === "return") return { state };
    if (key === "escape") return { state: withView(state, { filter: "" }) };
    const filter = edit(state.view.filter, key);
    return { state: { ...withView(state, { filter }), prompt } };
  }
  if (key === "escape") return { state };
  if (key !== "return") {
    // Accept every character, because dropping the point of "1.5" would scale to 15.
    const input = edit(prompt.input, key);
    return { state: { ...state, prompt: { ...prompt, input } } };
  }
  if (!/^\d+$/.test(prompt.input) || prompt.input.length > REPLICA_DIGITS_MAX) {
    const message = `Not scaled: "${prompt.input}" is not a whole number of up to ${REPLICA_DIGITS_MAX} digits`;
    return { state: { ...state, message } };
  }
  const action: Action = {
    do: "scale",
    service: prompt.service.id,
    replicas: Number(prompt.input),
  };
  return { state, effect: { type: "act", action } };
}

function edit(text: string, key: string): string {
  if (key === "backspace") return text.replace(/.$/u, "");
  if (key === "ctrl-u") return "";
  return isCharacter(key) && text.length < INPUT_LENGTH_MAX ? text + key : text;
}

function withView(state: TopState, change: Partial<View>): TopState {
  return { ...state, view: { ...state.view, ...change }, selection: { index: 0 } };
}

function pressListKey(
  state: TopState,
  key: string,
  rows: readonly Row[],
  cluster: ClusterCopyState,
): KeyResult {
  const { view } = state;
  const list = LISTS[Number(key) - 1];
  if (list) return { state: stateOfList(list) };
  const selected = selectedIndex(state.selection, rows);
  const move = MOVES.get(key);
  if (move !== undefined) {
    const index = Math.max(0, Math.min(rows.length - 1, selected + move));
    const id = rows[index]?.id;
    return { state: { ...state, selection: id === undefined ? { index } : { id, index } } };
  }
  const { column = 0, isReversed = false } = view.sort ?? {};
  const columns = COLUMNS[view.list].length;
  switch (key) {
    case "q":
      return { state, effect: { type: "quit" } };
    case "?":
    case "h":
      return { state: { ...state, prompt: { type: "help" } } };
    case "/":
      return { state: { ...state, prompt: { type: "filter" } } };
    case "<":
    case ">": {
      const next = (column + (key === ">" ? 1 : columns - 1)) % columns;
      return { state: withView(state, { sort: { column: next, isReversed: false } }) };
    }
    case "i":
      return { state: withView(state, { sort: { column, isReversed: !isReversed } }) };
    case "escape":
      if (view.filter !== "") return { state: withView(state, { filter: "" }) };
      return { state: { ...stateOfList("alerts"), ...state.parent } };
    default: {
      const row = rows[selected];
      return row ? pressRowKey(state, key, row, cluster) : { state };
    }
  }
}

/** Handles a key that acts on the selected row. */
function pressRowKey(state: TopState, key: string, row: Row, cluster: ClusterCopyState): KeyResult {
  const { view, selection } = state;
  const service = cluster.services.get(row.service ?? "");
  const node = cluster.nodes.get(row.node ?? "");
  const refuse = (message: string) => ({ state: { ...state, message } });
  const ask = (prompt: Prompt) => ({ state: { ...state, prompt } });
  const confirm = (question: string, action: Action) => ask({ type: "confirm", question, action });
  const owner = service ?? node;
  if (key === "return" && view.list !== "tasks" && owner) {
    const tasks = withView(stateOfList("tasks"), { owner: { id: owner.id, name: owner.name } });
    return { state: { ...tasks, parent: { view, selection: { ...selection, id: row.id } } } };
  }
  if (key === "l" && row.task !== undefined)
    return { state, effect: { type: "log", kind: "tasks", id: row.task } };
  if (key === "s" && view.list === "tasks") {
    if (row.container === undefined) return refuse("That task has no container");
    return { state, effect: { type: "shell", container: row.container } };
  }
  if (key === "d" && node) {
    const to = node.availability === "active" ? "drain" : "active";
    const question =
      to === "drain"
        ? `Drain ${node.name} and move its tasks to other nodes?`
        : `Activate ${node.name} so that it takes tasks again?`;
    return confirm(question, { do: "availability", node: node.id, to });
  }
  if (!service) return { state };
  const { id, name, wanted } = service;
  switch (key) {
    case "l":
      return { state, effect: { type: "log", kind: "services", id } };
    case "s":
      if (service.mode !== "replicated") return refuse("Only replicated services can be scaled");
      return ask({ type: "scale", service: { id, name, wanted }, input: "" });
    case "r":
      return confirm(`Restart ${name} in a rolling update?`, { do: "restart", service: id });
    case "u":
      if (!service.canUndo) return refuse(`${name} has no earlier spec`);
      return confirm(`Roll ${name} back to its previous spec?`, { do: "undo", service: id });
    default:
      return { state };
  }
}

/**
 * Interpolates variables in a Compose file: `$NAME`, `${NAME}`, and the forms with a default, an error message or an
 * alternative value. These forms can be nested. Only values are interpolated, not keys.
 *
 * Source: Compose specification, Interpolation.
 */
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import { count } from "./limits.ts";
import type { Lookup } from "./model.ts";
import type { Mapping, Node } from "./node.ts";
import { type Report, reportInvalidValue } from "./report.ts";

const NAME = /^[_a-zA-Z][_a-zA-Z0-9]*/;
const DEPTH_MAX = 20;
/** The maximum length of an interpolated value. */
const LENGTH_MAX = 8 * 1024 * 1024;

/** The interpolated string with the names of unset variables, or an error message in `problem`. */
export type Interpolated = { text: string; unset: string[] } | { problem: string };

type Interpolation = { report: Report; env: Lookup; isProject: boolean };

/** Interpolates all string values in the tree, except in top-level extension sections (`x-…`). */
export function interpolateTree(
  report: Report,
  env: Lookup,
  top: Mapping,
  isProject = false,
): Mapping {
  const state: Interpolation = { report, env, isProject };
  const entries = [...top.entries].map(([key, node]): [string, Node] => [
    key,
    key.startsWith("x-") ? node : interpolateNode(state, node),
  ]);
  return { ...top, entries: new Map(entries) };
}

function interpolateNode(state: Interpolation, node: Node): Node {
  if (node.kind === "list") {
    return { ...node, items: node.items.map((item) => interpolateNode(state, item)) };
  }
  if (node.kind === "map") {
    const entries = [...node.entries].map(([key, value]): [string, Node] => [
      key,
      interpolateNode(state, value),
    ]);
    return { ...node, entries: new Map(entries) };
  }
  // Compose reads `True` as a boolean, and prints it as `true` where it needs a string.
  if (state.isProject && typeof node.value === "boolean")
    return { ...node, text: String(node.value) };
  if (typeof node.value !== "string" || !node.value.includes("$")) return node;
  const result = interpolate(node.value, state.env, { isProject: state.isProject });
  if ("problem" in result) {
    reportInvalidValue(state.report, node, result.problem);
    return node;
  }
  count(state.report, "variables", node, 0, result.text.length);
  for (const name of result.unset) {
    state.report.warnings.add(`${REPORT_TEXTS.variableUnset(name)}: using an empty string`);
  }
  return { ...node, value: result.text, text: result.text };
}

/** Interpolates a single string. `isProject` selects Compose's syntax, in which a `$` without a name is literal. */
export function interpolate(
  text: string,
  env: Lookup,
  { lengthMax = LENGTH_MAX, isProject = false } = {},
): Interpolated {
  const unset = new Set<string>();
  try {
    return { text: expand(text, { env, unset, lengthMax, isProject }, 0), unset: [...unset] };
  } catch (error) {
    if (error instanceof InterpolationError) return { problem: error.message };
    throw error;
  }
}

/** Aborts the recursive expansion. interpolate() catches it. */
class InterpolationError extends Error {}

type Expansion = {
  env: Lookup;
  isProject: boolean;
  unset: Set<string>;
  lengthMax: number;
  /**
   * True while expanding the default value in `${NAME:-default}`. In a default value, a password hash such as
   * `$2y$05$…` is not interpolated. The Docker CLI behaves the same way.
   */
  isDefault?: true;
};

/** Matches the prefixes of common password hashes. */
const HASH = /\$(?:\d\w*|apr1|g?y|argon2\w+)\$/;

function expand(text: string, expansion: Expansion, depth: number): string {
  const isHash = expansion.isDefault === true && !expansion.isProject && HASH.test(text);
  if (depth > DEPTH_MAX)
    throw new InterpolationError(`variables are nested more than ${DEPTH_MAX} deep`);
  let out = "";
  let rest = text;
  let pairs: Map<number, number> | undefined;
  for (;;) {
    if (out.length > expansion.lengthMax) {
      throw new InterpolationError(`the files exceed ${LENGTH_MAX} characters after interpolation`);
    }
    const at = rest.indexOf("$");
    if (at < 0) return out + rest;
    out += rest.slice(0, at);
    rest = rest.slice(at + 1);
    if (rest.startsWith("$")) {
      out += "$";
      rest = rest.slice(1);
      continue;
    }
    if (rest.startsWith("{")) {
      const start = text.length - rest.length;
      // Compose also pairs up braces that follow no `$`, so that a default value can be JSON.
      const paired = expansion.isProject ? (pairs ??= pairBraces(text)).get(start) : undefined;
      const end = paired === undefined ? closingBrace(rest) : paired - start;
      if (end < 0)
        throw new InterpolationError("unclosed ${: add }, or write $$ for a literal dollar sign");
      out += expandBraced(rest.slice(1, end), expansion, depth);
      rest = rest.slice(end + 1);
      continue;
    }
    const name = NAME.exec(rest)?.[0];
    const isLiteral = name === undefined || (isHash && expansion.env(name) === undefined);
    if ((expansion.isDefault || expansion.isProject) && isLiteral) {
      out += "$";
      continue;
    }
    if (name === undefined) {
      throw new InterpolationError(
        "$ must be followed by a variable name: write $$ for a literal dollar sign",
      );
    }
    out += valueOf(name, expansion);
    rest = rest.slice(name.length);
  }
}

/** Maps the index of each opening brace to that of its closing brace. */
function pairBraces(text: string): Map<number, number> {
  const pairs = new Map<number, number>();
  const open: number[] = [];
  for (let i = 0; i < text.length; i++) {
    if (text[i] === "{") open.push(i);
    const start = text[i] === "}" ? open.pop() : undefined;
    if (start !== undefined) pairs.set(start, i);
  }
  return pairs;
}

/** Returns the index of the brace that closes the brace at index 0, or -1. Only `${` opens another pair. */
function closingBrace(text: string): number {
  let open = 0;
  for (let i = 0; i < text.length; i++) {
    if (text[i] === "$" && text[i + 1] === "$") i++;
    else if (text[i] === "{" && (i === 0 || text[i - 1] === "$")) open++;
    else if (text[i] === "}" && --open === 0) return i;
  }
  return -1;
}

function expandBraced(inner: string, expansion: Expansion, depth: number): string {
  const { env } = expansion;
  const name = NAME.exec(inner)?.[0];
  const match = /^(:?[-?+])?([\s\S]*)$/.exec(inner.slice(name?.length ?? 0));
  const [, operator, word = ""] = match ?? [];
  if (name === undefined || (operator === undefined && word !== "")) {
    throw new InterpolationError(
      "invalid interpolation format: use ${NAME}, ${NAME:-default}, ${NAME:?message} or ${NAME:+other}",
    );
  }
  if (operator === undefined) return valueOf(name, expansion);
  const value = env(name);
  const isSet = operator.startsWith(":") ? Boolean(value) : value !== undefined;
  const expandWord = () => expand(word, expansion, depth + 1);
  if (operator.endsWith("-")) {
    return isSet ? (value ?? "") : expand(word, { ...expansion, isDefault: true }, depth + 1);
  }
  if (operator.endsWith("+")) return isSet ? expandWord() : "";
  if (isSet) return value ?? "";
  throw new InterpolationError(
    `${REPORT_TEXTS.variableRequired(name)}${word === "" ? "" : `: ${expandWord()}`}`,
  );
}

function valueOf(name: string, { env, unset }: Expansion): string {
  const value = env(name);
  if (value === undefined) unset.add(name);
  return value ?? "";
}

/** The rules of `.dockerignore`. Source: Docker's documentation of build contexts, and Go's filepath.Match. */
import { posix } from "node:path";
import { invalid } from "../../../core/errors.ts";

/** Paths are relative to the context, without a leading or trailing slash. */
export type IgnoreRules = {
  ignores(path: string): boolean;
  /** Reports whether an exception may match a path below an ignored directory. */
  mayIncludeBelow(dir: string): boolean;
};

/** No path is longer. */
const PATTERN_LENGTH_MAX = 4_096;
const TOKEN = /\*\*\/?|\\.|\[\^?(?:\\.|[^\]\\])+\]|./gsu;

/** @throws {ClusterError} with code `invalid-argument` if a pattern is malformed. */
export function parseDockerignore(text: string): IgnoreRules {
  const rules = text.split("\n").flatMap((line) => {
    if (line.startsWith("#") || line.trim() === "") return [];
    if (line.length > PATTERN_LENGTH_MAX)
      throw invalid(
        `.dockerignore has a line of more than ${PATTERN_LENGTH_MAX} characters: shorten it`,
      );
    const isException = line.trim().startsWith("!");
    const written = line
      .trim()
      .slice(isException ? 1 : 0)
      .trim();
    const pattern = posix.normalize(written).replace(/^\/|\/$/g, "");
    try {
      if (written === "") throw new SyntaxError();
      return {
        isException,
        steps: compile(pattern),
        literal: longestLiteral(pattern),
        literalStart: pattern.split(/[*?[\\]/, 1)[0] ?? "",
      };
    } catch (error) {
      if (!(error instanceof SyntaxError)) throw error;
      throw invalid(`.dockerignore has the invalid pattern ${JSON.stringify(line.trim())}`);
    }
  });
  return {
    ignores: (path) =>
      rules.findLast(({ literal, steps }) => path.includes(literal) && matches(steps, path))
        ?.isException === false,
    mayIncludeBelow: (dir) =>
      rules.some(
        ({ isException, literalStart }) =>
          isException && (literalStart.startsWith(`${dir}/`) || `${dir}/`.startsWith(literalStart)),
      ),
  };
}

/** Returns a text that every match contains. Searching for it rules out most paths quickly. */
function longestLiteral(pattern: string): string {
  const parts = (pattern.split(/[[\\]/, 1)[0] ?? "").split(/[*?/]/);
  return parts.reduce((longest, part) => (part.length > longest.length ? part : longest));
}

/** Takes the positions in a path that the pattern has reached so far, and returns the next ones, both in order. */
type Step = (path: string, positions: number[]) => number[];

/**
 * Follows all positions at once. One regular expression would backtrack through every combination of its wildcards. A
 * pattern also matches everything below a directory that it matches.
 */
function matches(steps: readonly Step[], path: string): boolean {
  let positions = [0];
  for (const step of steps) {
    positions = step(path, positions);
    if (positions.length === 0) return false;
  }
  return positions.some((at) => at === path.length || path[at] === "/");
}

function compile(pattern: string): Step[] {
  return Array.from(pattern.matchAll(TOKEN), ({ 0: token, index }) => {
    if (token === "*") return wildcard((before, isOpen) => isOpen && before !== "/");
    if (!token.startsWith("**")) return character(token);
    // Docker matches a leading ** and a plain ending as a suffix, so "**.log" matches "a/b.log".
    const isSuffix = index === 0 && token === "**" && !/[*?[\\]/.test(pattern.slice(2));
    const isAnything = isSuffix || index + token.length === pattern.length;
    return wildcard((before) => isAnything || before === "/");
  });
}

/** `mayEnd` gets the character before a position, and whether the wildcard may end before that character. */
function wildcard(mayEnd: (before: string | undefined, isOpen: boolean) => boolean): Step {
  return (path, positions) => {
    const ends: number[] = [];
    let next = 0;
    for (let at = positions[0] ?? 0; at <= path.length; at++) {
      const isStart = positions[next] === at;
      if (isStart) next++;
      if (isStart || mayEnd(path[at - 1], ends.at(-1) === at - 1)) ends.push(at);
    }
    return ends;
  };
}

function character(token: string): Step {
  if (token === "[" || token === "\\") throw new SyntaxError();
  if (token !== "?" && !token.startsWith("[")) {
    const text = token.replace(/^\\/, "");
    return (path, positions) =>
      positions.filter((at) => path.startsWith(text, at)).map((at) => at + text.length);
  }
  const set = token.replaceAll(/\\(.)/gsu, (_match, char: string) => RegExp.escape(char));
  const regex = new RegExp(token === "?" ? "[^/]" : set, "suy");
  return (path, positions) => {
    const ends = positions.flatMap((at) => {
      regex.lastIndex = at;
      return regex.test(path) ? regex.lastIndex : [];
    });
    return [...new Set(ends)];
  };
}

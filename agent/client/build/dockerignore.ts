/** The rules of `.dockerignore`. Source: Docker's documentation of build contexts, and Go's filepath.Match. */
import { posix } from "node:path";
import { ClusterError } from "../../../core/errors.ts";

/** Paths are relative to the context, without a leading or trailing slash. */
export type IgnoreRules = {
  ignores(path: string): boolean;
  /** Reports whether an exception may match a path below an ignored directory. */
  mayIncludeBelow(dir: string): boolean;
};

const TOKEN = /\*\*\/?|\\.|\[\^?(?:\\.|[^\]\\])+\]|./gsu;

/** @throws {ClusterError} with code `invalid-argument` if a pattern is malformed. */
export function parseDockerignore(text: string): IgnoreRules {
  const rules = text.split("\n").flatMap((line) => {
    if (line.startsWith("#") || line.trim() === "") return [];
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
        regex: compile(pattern),
        literalStart: pattern.split(/[*?[\\]/, 1)[0] ?? "",
      };
    } catch (error) {
      if (!(error instanceof SyntaxError)) throw error;
      throw new ClusterError(
        "invalid-argument",
        `.dockerignore has the invalid pattern ${JSON.stringify(line.trim())}`,
      );
    }
  });
  return {
    ignores: (path) => rules.findLast(({ regex }) => regex.test(path))?.isException === false,
    mayIncludeBelow: (dir) =>
      rules.some(
        ({ isException, literalStart }) =>
          isException && (literalStart.startsWith(`${dir}/`) || `${dir}/`.startsWith(literalStart)),
      ),
  };
}

/** A pattern also matches everything below a directory that it matches. */
function compile(pattern: string): RegExp {
  const source = pattern.replaceAll(TOKEN, (token, at: number) => {
    if (token.startsWith("**")) {
      if (at + token.length === pattern.length) return ".*";
      // Docker matches a leading ** and a plain ending as a suffix, so "**.log" matches "a/b.log".
      const isSuffix = at === 0 && token === "**" && !/[*?[\\]/.test(pattern.slice(2));
      return isSuffix ? ".*" : "(?:.*/)?";
    }
    if (token === "*") return "[^/]*";
    if (token === "?") return "[^/]";
    if (token === "[" || token === "\\") throw new SyntaxError();
    if (token.startsWith("["))
      return token.replaceAll(/\\(.)/gsu, (_match, char: string) => RegExp.escape(char));
    return RegExp.escape(token.startsWith("\\") ? token.slice(1) : token);
  });
  return new RegExp(`^${source}(?:/|$)`, "su");
}

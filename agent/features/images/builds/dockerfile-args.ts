/** Evaluates the build arguments that come before the first FROM, because they can name a base image. */
import { ClusterError } from "../../../../core/errors.ts";

/** Arguments can refer to each other, so without a limit a short file could expand exponentially. */
const VALUE_LENGTH_MAX = 4_096;
const WORD = /(?:"[^"]*"|'[^']*'|\S)+/g;
const REFERENCE = /\$(?:(\w+)|\{(\w+)(?:(:?)([-+])([^{}]*))?\}|\{)/g;

/** Returns each name that an ARG instruction declares, with its unexpanded default. */
export function parseArgInstruction(text: string): [name: string, fallback: string | undefined][] {
  return [...text.matchAll(WORD)].map(([word]) => {
    const at = word.indexOf("=");
    return at < 0 ? [word, undefined] : [word.slice(0, at), word.slice(at + 1)];
  });
}

/**
 * Removes quotes, and replaces `$NAME`, `${NAME}`, `${NAME:-default}` and `${NAME:+alternative}`.
 * @throws {ClusterError} with code `invalid-argument` for any other expansion.
 */
export function expandArguments(word: string, variables: ReadonlyMap<string, string>): string {
  let length = 0;
  const replace = (_match: string, ...groups: (string | undefined)[]): string => {
    const [bare, braced, colon, operator, operand = ""] = groups;
    const name = bare ?? braced;
    if (name === undefined) {
      throw new ClusterError(
        "invalid-argument",
        "a build on a node expands only $NAME, ${NAME}, ${NAME:-default} and ${NAME:+alternative} in FROM and in the arguments before it. Simplify the expression, or build on a machine with Docker",
      );
    }
    const value = variables.get(name);
    const isSet = colon === ":" ? Boolean(value) : value !== undefined;
    const usesOperand = operator === (isSet ? "+" : "-");
    const result = usesOperand ? expandArguments(operand, variables) : (value ?? "");
    length += result.length;
    if (length <= VALUE_LENGTH_MAX) return result;
    throw new ClusterError(
      "invalid-argument",
      `the value expands to more than ${VALUE_LENGTH_MAX} characters`,
    );
  };
  return word.replaceAll(/["']/g, "").replaceAll(REFERENCE, replace);
}

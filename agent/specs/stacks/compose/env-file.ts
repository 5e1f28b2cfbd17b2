/**
 * Parses `.env` and `env_file` files the way `docker compose` does, because users give the same file to both tools.
 *
 * A line is NAME=value or NAME: value, with an optional `export`. A bare NAME takes its value from the environment. An
 * unquoted value ends at the end of the line or at ` #`. Single quotes are literal; double quotes allow escapes.
 * Variables are expanded except in single quotes, and the environment takes precedence over the file.
 *
 * Source: compose-go, dotenv.
 */
import { ClusterError } from "../../../../core/errors.ts";
import { INVALID_ENCODING } from "../../../platform/host/text-file.ts";
import { interpolate } from "./interpolate.ts";
import { VALUES_MAX } from "./limits.ts";
import type { Lookup } from "./model.ts";

export type EnvFile = { variables: Record<string, string>; warnings: string[] };

type Options = {
  path: string;
  env: Lookup;
  /** The variables of the files that were read before this one. */
  earlier?: Lookup;
  /** Gets the length of each value that uses variables. */
  onExpand?: (length: number) => void;
};

/** The maximum total length of a file's values, which can double with each line that refers to the previous one. */
const LENGTH_MAX = 8 * 1024 * 1024;
/** Whitespace other than a newline. */
const BLANK = "[\\t\\v\\f\\r \\u0085\\u00a0]";
const NAME = new RegExp(
  `^(?:export${BLANK}+)?([\\p{L}\\p{N}_.\\-[\\]]*)${BLANK}*(?:([=:])${BLANK}*|\\n|$)`,
  "u",
);

/**
 * Parses the text of a `.env` file, which may come from `decodeLoosely`.
 * @throws {ClusterError} with code `invalid-argument` if a line is invalid. The message gives the line number but no
 * values, because they may be passwords.
 */
export function parseEnvFile(text: string, { path, env, earlier, onExpand }: Options): EnvFile {
  const variables = new Map<string, string>();
  const warnings = new Set<string>();
  const lookup: Lookup = (name) => env(name) ?? variables.get(name) ?? earlier?.(name);
  let lengthMax = LENGTH_MAX;
  let rest = text.replaceAll("\r\n", "\n");
  const fail = (reason: string): never => {
    const line = text.replaceAll("\r\n", "\n").slice(0, -rest.length).split("\n").length;
    throw new ClusterError("invalid-argument", `Cannot read ${path}: line ${line}: ${reason}`);
  };
  const expand = (name: string, value: string): string => {
    if (!value.includes("$")) return value;
    const result = interpolate(value, lookup, { lengthMax, isProject: true });
    if ("problem" in result) return fail(`${name}: ${result.problem}`);
    lengthMax -= result.text.length;
    onExpand?.(result.text.length);
    for (const unset of result.unset) {
      warnings.add(`${path}: the variable ${unset} is not set; using an empty string`);
    }
    return result.text;
  };

  for (let count = 1; ; count++) {
    rest = rest.replace(/^(?:\s|#.*)+/, "");
    if (rest === "") break;
    if (count > VALUES_MAX) fail(`more than ${VALUES_MAX} variables are set: shorten the file`);
    const match = NAME.exec(rest);
    const [, name = "", separator] = match ?? [];
    if (!match || name === "") {
      if (/^[^\n=:]*/.exec(rest)?.[0].isWellFormed() === false) return fail(INVALID_ENCODING);
      return fail(
        "expected NAME=value; a name may contain letters, digits, _ . and -, but no spaces",
      );
    }
    const after = rest.slice(match[0].length);
    let value = separator === undefined ? env(name) : undefined;
    let next = after;
    if (separator !== undefined) {
      const quote = after[0];
      if (quote === '"' || quote === "'") {
        const quoted = readQuoted(after, quote);
        if (!quoted) return fail(`the value of ${name} has no closing ${quote}`);
        value = quote === "'" ? quoted.text : expand(name, expandEscapes(quoted.text));
        next = after.slice(quoted.length);
      } else {
        const [line = ""] = after.split("\n", 1);
        value = expand(name, (line.split(" #", 1)[0] ?? "").trimEnd());
        next = after.slice(line.length);
      }
    }
    if (value?.isWellFormed() === false) return fail(INVALID_ENCODING);
    rest = next;
    if (value !== undefined) variables.set(name, value);
  }
  return { variables: Object.fromEntries(variables), warnings: [...warnings] };
}

/** Reads a quoted value and unescapes the quote character. Returns undefined if the closing quote is missing. */
function readQuoted(text: string, quote: string): { text: string; length: number } | undefined {
  let inner = "";
  for (let at = 1; at < text.length; at += 1) {
    const char = text[at] ?? "";
    if (char === quote) return { text: inner, length: at + 1 };
    if (char !== "\\") {
      inner += char;
      continue;
    }
    at += 1;
    const escaped = text[at] ?? "";
    inner += escaped === quote ? quote : char + escaped;
  }
  return undefined;
}

const ESCAPES: Record<string, string> = {
  a: "\x07",
  b: "\b",
  f: "\f",
  n: "\n",
  r: "\r",
  t: "\t",
  v: "\v",
  '"': '"',
  "\\": "\\",
  // The interpolation step that follows turns `$$` into a literal dollar sign.
  $: "$$",
};

function expandEscapes(text: string): string {
  return text.replace(/\\(?:([abfnrtv"\\$])|0(\d{3}))/g, (all, letter?: string, octal?: string) =>
    letter === undefined ? octalText(octal ?? "", all) : (ESCAPES[letter] ?? all),
  );
}

function octalText(digits: string, all: string): string {
  const code = /^[0-3][0-7]{2}$/.test(digits) ? Number.parseInt(digits, 8) : undefined;
  return code === undefined ? all : String.fromCharCode(code);
}

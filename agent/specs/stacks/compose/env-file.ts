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
  `(?:export${BLANK}+)?([\\p{L}\\p{N}_.\\-[\\]]*)${BLANK}*(?:([=:])${BLANK}*|\\n|$)`,
  "uy",
);
const GAP = /\s+|#.*/y;
const LINE = /[^\n]*/y;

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
  const source = text.replaceAll("\r\n", "\n");
  const fail: Fail = (offset, reason) => {
    const line = source.slice(0, offset).split("\n").length;
    throw new ClusterError("invalid-argument", `Cannot read ${path}: line ${line}: ${reason}`);
  };
  const valueOf = ({ offset, name, written, quote }: Entry): string | undefined => {
    if (written === undefined) return env(name);
    const unquoted = quote
      ? written.replace(/\\([^])/g, (all, it) => (it === quote ? it : all))
      : written;
    const value = quote === '"' ? expandEscapes(unquoted) : unquoted;
    if (quote === "'" || !value.includes("$")) return value;
    const result = interpolate(value, lookup, { lengthMax, isProject: true });
    if ("problem" in result) return fail(offset, `${name}: ${result.problem}`);
    lengthMax -= result.text.length;
    onExpand?.(result.text.length);
    for (const unset of result.unset) {
      warnings.add(`${path}: the variable ${unset} is not set; using an empty string`);
    }
    return result.text;
  };

  for (const entry of splitEntries(source, fail)) {
    const value = valueOf(entry);
    if (value?.isWellFormed() === false) fail(entry.offset, INVALID_ENCODING);
    if (value !== undefined) variables.set(entry.name, value);
  }
  return { variables: Object.fromEntries(variables), warnings: [...warnings] };
}

type Fail = (offset: number, reason: string) => never;
/** `written` is the value without its quotes, and is absent for a bare name. */
type Entry = { offset: number; name: string; written?: string; quote?: string };

/** Finds all entries before any is expanded, so that a file with too many is refused quickly. */
function splitEntries(text: string, fail: Fail): Entry[] {
  const entries: Entry[] = [];
  let at = 0;
  const read = (pattern: RegExp) => {
    pattern.lastIndex = at;
    const match = pattern.exec(text);
    at += match?.[0].length ?? 0;
    return match ?? [];
  };
  for (;;) {
    while (read(GAP).length > 0);
    if (at === text.length) return entries;
    const offset = at;
    if (entries.length === VALUES_MAX)
      fail(offset, `more than ${VALUES_MAX} variables are set: shorten the file`);
    const [, name = "", separator] = read(NAME);
    if (name === "") {
      const isText = /^[^\n=:]*/.exec(text.slice(offset))?.[0].isWellFormed();
      const syntax =
        "expected NAME=value; a name may contain letters, digits, _ . and -, but no spaces";
      fail(offset, isText ? syntax : INVALID_ENCODING);
    }
    const quote = text[at];
    if (separator === undefined) entries.push({ offset, name });
    else if (quote === '"' || quote === "'") {
      const start = ++at;
      while (at < text.length && text[at] !== quote) at += text[at] === "\\" ? 2 : 1;
      if (at >= text.length) fail(offset, `the value of ${name} has no closing ${quote}`);
      entries.push({ offset, name, written: text.slice(start, at++), quote });
    } else {
      const [line = ""] = read(LINE);
      const comment = line.indexOf(" #");
      entries.push({
        offset,
        name,
        written: (comment < 0 ? line : line.slice(0, comment)).trimEnd(),
      });
    }
  }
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

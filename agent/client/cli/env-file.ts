/**
 * `.env` files as `docker compose` reads them, since the same file is given to both.
 *
 * NAME=value or NAME: value, with or without `export`; NAME alone is that of the environment. Without quotes a value
 * ends with its line or before ` #`; in single quotes it is taken as it is; in double quotes escapes have a
 * meaning. Variables are replaced but for single quotes; those of the environment come before those of the file.
 *
 * Source: compose-go, dotenv.
 */
import { ClusterError } from "../../../core/errors.ts";
import { interpolate } from "../../stacks/compose/interpolate.ts";

export type EnvFile = { variables: Record<string, string>; warnings: string[] };

/** Blanks that do not end a line. */
const BLANK = "[\\t\\v\\f\\r \\u0085\\u00a0]";
const NAME = new RegExp(
  `^(?:export${BLANK}+)?([\\p{L}\\p{N}_.\\-[\\]]*)${BLANK}*(?:([=:])${BLANK}*|\\n|$)`,
  "u",
);

/** @throws {ClusterError} invalid-argument with the line; values are not quoted, for they may be passwords. */
export function parseEnvFile(
  text: string,
  { path, env }: { path: string; env: Readonly<Record<string, string | undefined>> },
): EnvFile {
  const outside = Object.fromEntries(
    Object.entries(env).filter((entry): entry is [string, string] => entry[1] !== undefined),
  );
  const found = new Map<string, string>();
  const warnings = new Set<string>();
  let rest = text.replaceAll("\r\n", "\n");
  const refuse = (why: string): never => {
    const line = text.replaceAll("\r\n", "\n").slice(0, -rest.length).split("\n").length;
    throw new ClusterError("invalid-argument", `Cannot read ${path}: line ${line}: ${why}`);
  };
  const expand = (name: string, value: string): string => {
    if (!value.includes("$")) return value;
    const result = interpolate(value, { ...Object.fromEntries(found), ...outside });
    if ("problem" in result) return refuse(`${name}: ${result.problem}`);
    for (const unset of result.unset) {
      warnings.add(`${path}: the variable ${unset} is not set: a blank text takes its place`);
    }
    return result.text;
  };

  for (;;) {
    rest = rest.replace(/^(?:\s|#.*)+/, "");
    if (rest === "") break;
    const match = NAME.exec(rest);
    const [, name = "", sign] = match ?? [];
    if (!match || name === "") {
      return refuse(
        "it does not begin with NAME=value: names have letters, digits, _ . - and no blanks",
      );
    }
    const after = rest.slice(match[0].length);
    let value = Object.hasOwn(outside, name) ? outside[name] : undefined;
    let next = after;
    if (sign !== undefined) {
      const quote = after[0];
      if (quote === '"' || quote === "'") {
        const quoted = readQuoted(after, quote);
        if (!quoted)
          return refuse(`the value of ${name} begins with ${quote} and has no second one`);
        value = quote === "'" ? quoted.text : expand(name, withEscapes(quoted.text));
        next = after.slice(quoted.length);
      } else {
        const [line = ""] = after.split("\n", 1);
        value = expand(name, (line.split(" #", 1)[0] ?? "").trimEnd());
        next = after.slice(line.length);
      }
    }
    rest = next;
    // Such a name is of no variable.
    if (value !== undefined && !/^\d/.test(name)) found.set(name, value);
  }
  return { variables: Object.fromEntries(found), warnings: [...warnings] };
}

/** What stands between the quotes; a backslash before a quote is no part of it. */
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
  // A dollar that begins no variable, in the words of the next step.
  $: "$$",
};

function withEscapes(text: string): string {
  return text.replace(/\\(?:([abfnrtv"\\$])|0(\d{3}))/g, (all, letter?: string, octal?: string) =>
    letter === undefined ? octalText(octal ?? "", all) : (ESCAPES[letter] ?? all),
  );
}

function octalText(digits: string, all: string): string {
  const code = /^[0-3][0-7]{2}$/.test(digits) ? Number.parseInt(digits, 8) : undefined;
  return code === undefined ? all : String.fromCharCode(code);
}

/**
 * Converts a stack, and selects the variables and referenced files that its revision stores for a later edit.
 *
 * Whoever edits a stack can make a plan print any stored value, so a revision stores only values that its specs already
 * reveal. The client's unrelated environment, a build argument or an overridden line of an env file is not stored. The
 * data of secrets stays in the secret objects, and an edit can use it only for a secret.
 */
import { ClusterError } from "../../../../core/errors.ts";
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import { compareText } from "../../../../core/text.ts";
import { decodeLoosely } from "../../../platform/host/text-file.ts";
import { composeToModel } from "./compose.ts";
import {
  type ComposeInput,
  type ComposeResult,
  type ConvertedStack,
  type InputUse,
  type Lookup,
  lookupIn,
  NOT_STORED,
  type StackInputs,
} from "./model.ts";
import { dataDigest } from "./names.ts";
import { newReport, type Report } from "./report.ts";
import { substringsOf } from "./substrings.ts";

/** The limits on the extra conversions that test whether a value is needed: their number, and their total size. */
const PROBES_MAX = 64;
const PROBED_LENGTH_MAX = 2_000_000;
/** The total length of the words that are searched for in the specs. Values with longer ones count as hidden. */
const SEARCHED_LENGTH_MAX = 1_100_000;
/** Sizes, durations, fractions and booleans, which a spec shows in another form. */
const QUANTITY = /^(?:true|false|yes|no|\d{0,2}\.\d{1,3}|(?:\d{1,5}(?:[kmg]i?b?|m?s|h)){1,3})$/i;
/** Matches a comment or an assignment of an env file. A quoted value may span lines. */
const ENV_ENTRY =
  /^[ \t]*(?:#.*|(?:export[ \t]+)?([^\s=:]+)[ \t]*[=:][ \t]*("[^"\\]*(?:\\[^][^"\\]*)*"|'[^']*')?(.*))/gm;

type Lookups = { env: Lookup; contents: Lookup };
type Reads = Record<"env" | "contents", Record<InputUse, Map<string, string>>>;
/** A variable or an entry of an env file, with the text that is stored in its place if no service needs it. */
type Value = {
  text: string;
  standIn: string;
  /** The value is stored without a test if the specs show all of these. */
  literals?: string[];
  /** `docker stack deploy` takes an entry's value as it is written, which then needs no search. */
  written?: string;
};

/** @throws {ClusterError} like composeToModel(), and if an edit uses a value that was not stored. */
export function convertStack(input: ComposeInput): ConvertedStack {
  const byUse = () => ({ text: new Map(), config: new Map(), secret: new Map() });
  const reads: Reads = { env: byUse(), contents: byUse() };
  const lookups = lookupsOf(input);
  const recording =
    (source: keyof Lookups): Lookup =>
    (name, use = "text") => {
      const value = lookups[source](name, use);
      if (value !== undefined) reads[source][use].set(name, value);
      return value;
    };
  const report = newReport(input.files);
  const recorded = { env: recording("env"), contents: recording("contents") };
  const result = composeToModel(input, recorded, report);
  if (input.stored) {
    rejectStandIns(result);
    result.warnings.push(...unusedWarnings(input, reads));
  }
  return { ...result, inputs: selectInputs(input, result, reads, lookups, report) };
}

/** The request's values come first, then the stored values that are allowed for the use. */
function lookupsOf({ env, contents, stored }: ComposeInput): Lookups {
  const own = { env: lookupIn(env), contents: lookupIn(contents) };
  if (!stored) return own;
  const [variable, secretVariable] = [lookupIn(stored.variables), lookupIn(stored.secretVariables)];
  const [envFile, config] = [lookupIn(stored.envFiles), lookupIn(stored.configFiles)];
  const secret = lookupIn(stored.secretFiles);
  return {
    env: (name, use) => {
      const data = secretVariable(name);
      if (use === "secret") return own.env(name) ?? data ?? variable(name);
      return own.env(name) ?? variable(name) ?? (data === undefined ? data : NOT_STORED + name);
    },
    contents: (path, use = "text") => {
      const text = use === "text" ? envFile(path) : undefined;
      return (
        own.contents(path) ??
        (text === undefined ? text : Buffer.from(text).toBase64()) ??
        config(path) ??
        (use === "secret" ? secret(path) : undefined)
      );
    },
  };
}

function rejectStandIns({ model }: ComposeResult): void {
  const text = [...visibleTexts(model), ...model.secrets.map(decodedData)].join("\n");
  const found = text.matchAll(new RegExp(`${NOT_STORED}(\\w+)`, "g"));
  const names = new Set([...found].map(([, name = ""]) => name));
  if (names.size === 0) return;
  const lines = [...names].map(
    (name) =>
      `The ${REPORT_TEXTS.variableNotStored(name)} here, because it is a secret or no service used it: enter it again, as a variable or in its env file`,
  );
  throw new ClusterError("invalid-argument", lines.slice(0, 20).join("\n"));
}

function unusedWarnings(input: ComposeInput, reads: Reads): string[] {
  const unused = (source: keyof Lookups) =>
    Object.keys(input[source]).filter(
      (name) => !Object.values(reads[source]).some((read) => read.has(name)),
    );
  return [
    ...unused("env").map((name) => `variable ${name}`),
    ...unused("contents").map((path) => `file ${path}`),
  ].map((subject) => `The ${subject} is not used by the Compose files, and is not stored`);
}

function selectInputs(
  input: ComposeInput,
  { model }: ComposeResult,
  reads: Reads,
  lookups: Lookups,
  { totals }: Report,
): StackInputs {
  const variables = new Map(
    [...reads.env.text, ...reads.env.config].map(([name, text]): [string, Value] => [
      name,
      { text, standIn: NOT_STORED + name, literals: [text] },
    ]),
  );
  const envFiles = new Map(
    [...reads.contents.text].map(([path, base64]) => [
      path,
      splitEnvFile(decodeLoosely(Uint8Array.fromBase64(base64))?.toWellFormed() ?? ""),
    ]),
  );
  const textOf = (withheld: ReadonlySet<Value>, values: Value[]) =>
    values.map((value) => (withheld.has(value) ? value.standIn : value.text)).join("");
  const hasSameModel = (withheld: ReadonlySet<Value>) => {
    const env: Lookup = (name, use) => {
      const value = use === "secret" ? undefined : variables.get(name);
      return value ? textOf(withheld, [value]) : lookups.env(name, use);
    };
    const contents: Lookup = (path, use = "text") => {
      const values = use === "text" ? envFiles.get(path) : undefined;
      if (!values) return lookups.contents(path, use);
      return Buffer.from(textOf(withheld, values)).toBase64();
    };
    try {
      return Bun.deepEquals(composeToModel(input, { env, contents }).model, model);
    } catch (error) {
      if (error instanceof ClusterError) return false;
      throw error;
    }
  };
  // A conversion takes much longer for a byte of YAML or of a spec than for a byte of a secret or config.
  const length = Math.max(
    JSON.stringify([input.files, model.services]).length +
      [...model.secrets, ...model.configs].reduce((sum, { Data }) => sum + Data.length / 50, 0),
    // Env files and expanded values cost time even if no service uses them.
    [...reads.contents.text.values()].reduce((sum, base64) => sum + base64.length, 0),
    ...Object.values(totals).map((total) => (total ? 5 * total.values + total.length / 5 : 0)),
  );
  const withheld = unneededValues(
    hiddenValues([...variables.values(), ...[...envFiles.values()].flat()], model),
    hasSameModel,
    Math.min(PROBES_MAX, Math.ceil(PROBED_LENGTH_MAX / length)),
  );
  const record = <T>(entries: Iterable<[string, T]>, convert: (value: T) => string) =>
    Object.fromEntries(
      [...entries]
        .sort(([a], [b]) => compareText(a, b))
        .map(([name, value]) => [name, convert(value)]),
    );
  const fileDigest = (base64: string) => dataDigest(Uint8Array.fromBase64(base64));
  const { config, secret } = reads.contents;
  return {
    variables: record(variables, (value) => textOf(withheld, [value])),
    envFiles: record(envFiles, (values) => textOf(withheld, values)),
    secretVariables: record(reads.env.secret, dataDigest),
    // A mounted file is also read as a secret, to find out whether it is one.
    secretFiles: record(
      [...secret].filter(([path]) => !config.has(path)),
      fileDigest,
    ),
    configFiles: record(config, fileDigest),
  };
}

/**
 * Returns the values without which the model stays the same. Values that are left after `probesLeft` tests count as
 * unneeded, because asking for a value again is better than revealing it.
 */
function unneededValues(
  candidates: Value[],
  hasSameModel: (withheld: ReadonlySet<Value>) => boolean,
  probesLeft: number,
): Set<Value> {
  let withheld = new Set<Value>();
  const groups = candidates.length === 0 ? [] : [candidates];
  for (let group = groups.pop(); group; group = groups.pop()) {
    const more = new Set([...withheld, ...group]);
    if (probesLeft-- <= 0 || hasSameModel(more)) withheld = more;
    else if (group.length > 1) {
      const half = group.length >> 1;
      groups.push(group.slice(half), group.slice(0, half));
    }
  }
  return withheld;
}

/** Splits an env file into entries and the text between them. Comments are dropped, as they may hold old passwords. */
function splitEnvFile(text: string): Value[] {
  const values: Value[] = [];
  let end = 0;
  const keepUpTo = (index: number) =>
    values.push({ text: text.slice(end, index), standIn: "", literals: [] });
  for (const { 0: entry, 1: name, 2: quoted, 3: rest = "", index } of text.matchAll(ENV_ENTRY)) {
    keepUpTo(index);
    end = index + entry.length;
    if (name === undefined) {
      values.push({ text: entry, standIn: "" });
      continue;
    }
    const at = rest.search(quoted === undefined ? / #/ : /^[ \t]*#/);
    const [plain, comment] = at < 0 ? [rest, ""] : [rest.slice(0, at), rest.slice(at)];
    const written = (quoted ?? "") + rest;
    values.push({
      written,
      text: entry.slice(0, entry.length - comment.length),
      standIn: `${name}=${NOT_STORED}${name}`,
      literals: [quoted?.slice(1, -1) ?? "", plain].flatMap((it) => it.split(/\$\{\w+\}|\$\w+/)),
    });
    if (comment) values.push({ text: comment, standIn: "", literals: [comment], written });
  }
  keepUpTo(text.length);
  return values;
}

/** Returns the values that have a literal which appears neither in the specs nor in the data of a config. */
function hiddenValues(values: readonly Value[], model: ComposeResult["model"]): Value[] {
  const texts = new Set(visibleTexts(model));
  const whole = new Set(texts.values().map((text) => text.slice(text.indexOf("=") + 1)));
  const isShown = (text: string) => !text || texts.has(text) || whole.has(text);
  // A command is split into words, and a port or volume at its colons.
  const partsOf = (text: string) =>
    isShown(text) || QUANTITY.test(text) ? [] : text.split(/[\s:]+/).filter((it) => !isShown(it));
  const parts = values.map(({ literals, written }) =>
    written !== undefined && whole.has(written) ? [] : literals?.flatMap(partsOf),
  );
  let lengthLeft = SEARCHED_LENGTH_MAX;
  const searched = [...new Set(parts.flatMap((own) => own ?? []))]
    .sort((a, b) => a.length - b.length)
    .filter((part) => (lengthLeft -= part.length) >= 0);
  const found = substringsOf(texts, searched);
  return values.filter((_value, at) => !parts[at]?.every((part) => found.has(part)));
}

function visibleTexts({ services, networks, secrets, configs }: ComposeResult["model"]): string[] {
  const textsIn = (value: unknown): string[] => {
    if (typeof value === "string" || typeof value === "number") return [String(value)];
    return typeof value === "object" && value ? Object.values(value).flatMap(textsIn) : [];
  };
  const names = [...secrets, ...configs].map(({ Name, Labels }) => [Name, Labels]);
  return [...textsIn([services, networks, names]), ...configs.map(decodedData)];
}

function decodedData({ Data }: { Data: string }): string {
  return Buffer.from(Data, "base64").toString();
}

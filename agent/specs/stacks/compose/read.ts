/**
 * Typed readers for tree nodes. A value of the wrong type is reported and treated as absent. Numbers and booleans may
 * be written as strings, because interpolation always produces strings.
 */
import { maskValue } from "../../mask-credentials.ts";
import { count } from "./limits.ts";
import { isNull, type List, type Mapping, type Node, type Scalar } from "./node.ts";
import { sortKeys } from "./order.ts";
import { type Report, reportInvalidValue, warn } from "./report.ts";
import { splitComposeWords, splitWords } from "./shell-words.ts";
import { goNumber, parseDurationNs, parseNanoCpus, parseSizeBytes } from "./units.ts";
import { type Int64, INT64_MAX, toInt64 } from "../../../../core/objects/int64.ts";

export function child(node: Node | undefined, key: string): Node | undefined {
  return node?.kind === "map" ? node.entries.get(key) : undefined;
}

export function readMap(report: Report, node: Node | undefined): Mapping | undefined {
  if (!node || isNull(node)) return undefined;
  if (node.kind === "map") return node;
  reportInvalidValue(report, node, "must be a map (`key: value`)");
  return undefined;
}

export function readList(report: Report, node: Node | undefined): List | undefined {
  if (!node || isNull(node)) return undefined;
  if (node.kind === "list") return node;
  reportInvalidValue(report, node, "must be a list (`- value`)");
  return undefined;
}

function readScalar(report: Report, node: Node | undefined, expected: string): Scalar | undefined {
  if (!node || isNull(node)) return undefined;
  if (node.kind === "scalar") return node;
  reportInvalidValue(report, node, `must be ${expected}`);
  return undefined;
}

/** Reads a scalar's source text, so numbers and booleans are accepted as strings. */
export function readText(report: Report, node: Node | undefined): string | undefined {
  return readScalar(report, node, "a string")?.text;
}

/** Reads a value that must be one of `allowed`, ignoring case. */
export function readEnum<W extends string>(
  report: Report,
  node: Node | undefined,
  allowed: readonly W[],
): W | undefined {
  const text = readText(report, node);
  const match = allowed.find((word) => word === text?.toLowerCase());
  if (node && text !== undefined && match === undefined) {
    reportInvalidValue(report, node, `must be ${allowed.join(" or ")}`);
  }
  return match;
}

export function readBoolean(report: Report, node: Node | undefined): boolean | undefined {
  const scalar = readScalar(report, node, "true or false");
  if (!scalar) return undefined;
  if (typeof scalar.value === "boolean") return scalar.value;
  if (/^(?:true|yes|on|y|1)$/i.test(scalar.text)) return true;
  if (!/^(?:false|no|off|n|0)$/i.test(scalar.text))
    reportInvalidValue(report, scalar, "must be true or false");
  return false;
}

/** Reads a boolean entry of a map, defaulting to false. */
export function isSet(report: Report, map: Mapping, key: string): boolean {
  return readBoolean(report, child(map, key)) ?? false;
}

/** The allowed range of an integer. With `isMode`, the value is a file mode and a string of digits is read as octal. */
export type Range = { min: number; max?: number; isMode?: boolean };

export function readInteger(
  report: Report,
  node: Node | undefined,
  { min, max = Number.MAX_SAFE_INTEGER, isMode = false }: Range,
): number | undefined {
  const scalar = readScalar(report, node, "an integer");
  if (!scalar) return undefined;
  const isOctal = isMode && typeof scalar.value === "string" && /^[0-7]+$/.test(scalar.text);
  const value = isOctal ? Number.parseInt(scalar.text, 8) : numberOf(scalar);
  if (value !== undefined && Number.isSafeInteger(value) && value >= min && value <= max) {
    return value;
  }
  const isOpen = max === Number.MAX_SAFE_INTEGER && (value ?? 0) <= max;
  const bounds = isOpen ? `of at least ${min}` : `from ${min} to ${max}`;
  reportInvalidValue(report, scalar, `must be an integer ${bounds}`);
  return undefined;
}

/** Like readInteger(), but up to 2^63 - 1, which is a common way to write "unlimited". */
export function readInt64(report: Report, node: Node | undefined, min: number): Int64 | undefined {
  const digits = node?.kind === "scalar" && /^[1-9]\d{15,18}$/.test(node.text) ? node.text : "";
  if (digits !== "" && BigInt(digits) <= INT64_MAX) return toInt64(BigInt(digits));
  return readInteger(report, node, { min });
}

export function readRatio(report: Report, node: Node | undefined): number | undefined {
  const scalar = readScalar(report, node, "a number from 0 to 1");
  if (!scalar) return undefined;
  const value = numberOf(scalar);
  if (value !== undefined && value >= 0 && value <= 1) return value;
  reportInvalidValue(report, scalar, "must be a number from 0 to 1");
  return undefined;
}

/** Returns a scalar's numeric value. Also accepts decimal strings, which come from quotes or interpolation. */
function numberOf({ value, text }: Scalar): number | undefined {
  if (typeof value === "number") return value;
  return typeof value === "string" && /^-?\d+(?:\.\d+)?$/.test(text) ? Number(text) : undefined;
}

/** Reads a value with `parse`. `expected` describes the valid format for the error message. */
function readUnit(
  report: Report,
  node: Node | undefined,
  expected: string,
  parse: (text: string) => number | undefined,
): number | undefined {
  const scalar = readScalar(report, node, expected);
  if (!scalar) return undefined;
  const value = parse(typeof scalar.value === "number" ? goNumber(scalar.value) : scalar.text);
  if (value === undefined) reportInvalidValue(report, scalar, `must be ${expected}`);
  return value;
}

export function readDurationNs(report: Report, node: Node | undefined): number | undefined {
  return readUnit(report, node, "a duration with a unit, such as 1m30s", parseDurationNs);
}

export function readSizeBytes(report: Report, node: Node | undefined): number | undefined {
  return readUnit(report, node, "a size such as 50m or 1gb", parseSizeBytes);
}

export function readNanoCpus(report: Report, node: Node | undefined): number | undefined {
  return readUnit(report, node, "a number of CPUs such as 0.5", parseNanoCpus);
}

/** Reads a number of microseconds, or a duration converted to microseconds. */
export function readMicroseconds(report: Report, node: Node | undefined): number | undefined {
  const parse = (text: string) => {
    if (/^\d+$/.test(text)) return Number(text);
    const ns = parseDurationNs(text);
    return ns === undefined ? undefined : Math.round(ns / 1_000);
  };
  return readUnit(report, node, "a number of microseconds, or a duration such as 400ms", parse);
}

/** Reads a list of strings, or a single string as a one-item list. */
export function readTexts(report: Report, node: Node | undefined): string[] | undefined {
  if (!node || isNull(node)) return undefined;
  const items = node.kind === "list" ? node.items : [node];
  return items.flatMap((item) => {
    const text = readText(report, item);
    return text === undefined ? [] : [text];
  });
}

/** Reads a command, given as a list of arguments or as a string that is split with shell quoting rules. */
export function readCommand(
  report: Report,
  node: Node | undefined,
  isProject: boolean,
): string[] | undefined {
  if (!node || isNull(node)) return undefined;
  if (node.kind === "list") return readTexts(report, node);
  const text = readText(report, node);
  if (text === undefined) return undefined;
  const inCompose = splitComposeWords(text);
  const args = isProject ? inCompose?.words : splitWords(text);
  count(report, "specs", node, args?.length ?? 0, 0);
  if (!args) {
    reportInvalidValue(report, node, "unclosed quote: close it, or write the command as a list");
  } else if (isProject && inCompose?.dropped) {
    warn(
      report,
      node,
      `no shell runs the command, so it ends before the ${inCompose.dropped[0]}: use sh -c "…" to run all of it`,
    );
  } else if (JSON.stringify(args) !== JSON.stringify(inCompose?.words)) {
    warn(
      report,
      node,
      "Compose and shoal deploy would split the command differently: write it as a list",
    );
  }
  return args;
}

/** Reads a map of strings, sorted by key. A null value becomes "". */
export function readTextMap(
  report: Report,
  node: Node | undefined,
): Record<string, string> | undefined {
  const values = readNullableMap(report, node);
  if (!values) return undefined;
  return sortKeys(Object.fromEntries([...values].map(([key, value]) => [key, value ?? ""])));
}

/** Reads a map of strings, keeping null values. Numbers are formatted as the Docker CLI formats them. */
export function readNullableMap(
  report: Report,
  node: Node | undefined,
): Map<string, string | null> | undefined {
  const map = readMap(report, node);
  if (!map) return undefined;
  const values = new Map<string, string | null>();
  for (const [key, value] of map.entries) {
    const scalar = readScalar(report, value, "a string");
    if (scalar) values.set(key, valueText(report, scalar));
    else if (isNull(value)) values.set(key, null);
  }
  return values;
}

const isInteger64 = (value: bigint) => value >= -(2n ** 63n) && value < 2n ** 64n;

function valueText(report: Report, scalar: Scalar): string {
  if (typeof scalar.value !== "number" || !Number.isFinite(scalar.value)) return scalar.text;
  // Docker keeps signed and unsigned 64-bit integers exact, but a JavaScript number would round them.
  const isExactInteger = /^-?[1-9]\d{15,19}$/.test(scalar.text) && isInteger64(BigInt(scalar.text));
  const isFloat =
    /^[-+]?[\d_]*(?:\.[\d_]*)?(?:e[-+]?\d+)?$/i.test(scalar.text) && /[.e]/i.test(scalar.text);
  const text = isExactInteger ? scalar.text : goNumber(scalar.value, isFloat);
  if (text !== scalar.text) {
    const isMasked = maskValue(scalar.path, text) !== text;
    const change = isMasked
      ? "the value is read as a number"
      : `${scalar.text} is read as the number ${text}`;
    warn(report, scalar, `${change}: quote the value to keep it unchanged`);
  }
  return text;
}

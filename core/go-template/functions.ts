/**
 * Go's built-in template functions. `and` and `or` are in evaluate.ts, because they evaluate their arguments lazily.
 * Source: Go text/template/funcs.go.
 */
import { print, printf, formatValue } from "./format.ts";
import { ArgumentError, isTrue, requireString, typeName, type Value } from "./value.ts";

type TemplateFunction = (args: readonly Value[]) => Value;

/**
 * A template function with its minimum and maximum number of arguments. The maximum is Infinity for a variadic
 * function.
 */
type Entry = { minArgs: number; maxArgs: number; call: TemplateFunction };

function withArity(minArgs: number, maxArgs: number, call: TemplateFunction): Entry {
  return { minArgs, maxArgs, call };
}

const HTML: Record<string, string> = {
  "\0": "\uFFFD",
  '"': "&#34;",
  "'": "&#39;",
  "&": "&amp;",
  "<": "&lt;",
  ">": "&gt;",
};

const FUNCTIONS: Readonly<Record<string, Entry>> = {
  not: withArity(1, 1, ([value]) => !isTrue(value ?? null)),
  len: withArity(1, 1, ([value = null]) => {
    if (value instanceof Map) return BigInt(value.size);
    if (typeof value === "string") return BigInt(bytesOf(value).length);
    throw new ArgumentError(`cannot take the len of ${typeName(value)}`);
  }),
  index: withArity(1, Infinity, ([value = null, ...keys]) => keys.reduce(indexOne, value)),
  slice: withArity(1, 3, sliceText),
  print: withArity(0, Infinity, print),
  println: withArity(0, Infinity, (args) => `${args.map(formatValue).join(" ")}\n`),
  printf: withArity(1, Infinity, ([format, ...values]) => printf(requireString(format), values)),
  html: withArity(0, Infinity, (args) => print(args).replaceAll(/[\0"'&<>]/g, (c) => HTML[c] ?? c)),
  js: withArity(0, Infinity, (args) => escapeForJs(print(args))),
  urlquery: withArity(0, Infinity, (args) =>
    encodeURIComponent(print(args).toWellFormed())
      .replaceAll(/[!'()*]/g, (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`)
      .replaceAll("%20", "+"),
  ),
  eq: withArity(2, Infinity, ([first = null, ...others]) =>
    others.some((other) => isEqual(first, other)),
  ),
  ne: withArity(2, 2, ([a = null, b = null]) => !isEqual(a, b)),
  lt: withArity(2, 2, ([a = null, b = null]) => isLess(a, b)),
  le: withArity(2, 2, ([a = null, b = null]) => isLess(a, b) || isEqual(a, b)),
  gt: withArity(2, 2, ([a = null, b = null]) => isLess(b, a)),
  ge: withArity(2, 2, ([a = null, b = null]) => isLess(b, a) || isEqual(a, b)),
};

/** The built-in functions. Go's `call` is omitted, because template data never contains functions. */
export const FUNCTION_NAMES: readonly string[] = [...Object.keys(FUNCTIONS), "and", "or"];

/** @throws {ArgumentError} when the arguments have the wrong number or type. */
export function callFunction(name: string, args: readonly Value[]): Value {
  const { minArgs, maxArgs, call } = FUNCTIONS[name] ?? withArity(0, 0, () => null);
  if (args.length < minArgs || args.length > maxArgs) {
    throw new ArgumentError(`wrong number of arguments for ${name}`);
  }
  return call(args);
}

function bytesOf(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

/** Looks up one key for the `index` function. A missing map key yields "", whereas `.Map.key` fails. */
function indexOne(value: Value, key: Value): Value {
  if (value instanceof Map) {
    if (typeof key !== "string") throw new ArgumentError("a map index must be a string");
    return value.get(key) ?? "";
  }
  if (typeof value !== "string") throw new ArgumentError(`cannot index ${typeName(value)}`);
  const byte = typeof key === "bigint" ? bytesOf(value)[Number(key)] : undefined;
  if (byte === undefined) throw new ArgumentError("index out of range");
  return BigInt(byte);
}

/** Slices a string by byte offsets, as Go does. */
function sliceText([value, ...bounds]: readonly Value[]): Value {
  const bytes = bytesOf(requireString(value));
  const [from = 0, to = bytes.length] = bounds.map((bound) =>
    typeof bound === "bigint" ? Number(bound) : -1,
  );
  if (from < 0 || to < from || to > bytes.length) {
    throw new ArgumentError("index out of range");
  }
  return new TextDecoder().decode(bytes.slice(from, to));
}

/** Escapes text for use in JavaScript. Source: Go text/template, JSEscapeString. */
function escapeForJs(text: string): string {
  const hex = (c: string) => c.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0");
  return text.replaceAll(/["'\\]|[\p{Cc}<>&=]/gu, (c) => {
    if (/["'\\]/.test(c)) return `\\${c}`;
    // Go escapes only the control characters below U+0020.
    return c >= "\u007f" ? c : `\\u${hex(c)}`;
  });
}

/** Rejects operands of different types. As in Go, an integer cannot be compared with a float. */
function checkComparable(a: Value, b: Value): void {
  if (typeof a !== typeof b && a !== null && b !== null) {
    throw new ArgumentError(`${typeName(a)} and ${typeName(b)} cannot be compared`);
  }
}

function isEqual(a: Value, b: Value): boolean {
  checkComparable(a, b);
  if (typeof (a ?? b) === "object" && a !== null && b !== null) {
    throw new ArgumentError(`${typeName(a)} cannot be compared`);
  }
  return a === b;
}

function isLess(a: Value, b: Value): boolean {
  checkComparable(a, b);
  if (typeof a === "string" && typeof b === "string")
    return Buffer.compare(bytesOf(a), bytesOf(b)) < 0;
  if (typeof a === "bigint" && typeof b === "bigint") return a < b;
  if (typeof a === "number" && typeof b === "number") return a < b;
  throw new ArgumentError(`values of type ${typeName(a)} cannot be ordered`);
}

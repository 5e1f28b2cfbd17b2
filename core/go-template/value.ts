/** The subset of Go's types that service and config templates can use. */

/**
 * A template value. Go integers are `bigint`, floats are `number` and nil is `null`. A `Map` is a Go map with string
 * keys. A plain object is a struct, with fixed and ordered fields.
 */
export type Value = string | bigint | number | boolean | null | Map<string, Value> | Struct;
export type Struct = { readonly [field: string]: Value };

/**
 * The maximum length of a template's output and of intermediate strings. It is larger than the largest allowed config.
 */
export const TEXT_LENGTH_MAX = 4 * 1024 * 1024;

/** A function was called with invalid arguments. The evaluator adds the position in the template. */
export class ArgumentError extends Error {}

/**
 * Thrown when a template fails to parse or execute. `word` is the offending text, which is kept out of the message
 * because it may be part of a secret.
 */
export class TemplateError extends Error {
  readonly reason: string;
  /** The position of the failing action's `{{`. */
  readonly offset: number;
  readonly word: string | undefined;

  constructor(reason: string, offset: number, word?: string) {
    super(reason);
    this.reason = reason;
    this.offset = offset;
    this.word = word;
  }
}

export function isStruct(value: Value): value is Struct {
  return typeof value === "object" && value !== null && !(value instanceof Map);
}

/** Implements Go's truthiness, used by `if`, `with`, `and`, `or` and `not`. Source: text/template exec.go, IsTrue. */
export function isTrue(value: Value): boolean {
  if (value instanceof Map) return value.size > 0;
  return isStruct(value) || Boolean(value);
}

/** Go's name of the type, for messages and `%T`. */
export function typeName(value: Value): string {
  if (value === null) return "<nil>";
  if (value instanceof Map) return "map[string]string";
  if (typeof value === "string") return "string";
  if (typeof value === "bigint") return "int";
  if (typeof value === "number") return "float64";
  return typeof value === "boolean" ? "bool" : "struct";
}

export function requireString(value: Value | undefined): string {
  if (typeof value === "string") return value;
  throw new ArgumentError("expected a string argument");
}

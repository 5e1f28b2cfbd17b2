/** Parses and validates JSON request bodies. Unknown fields are dropped, as in Go's decoder. */
import type { Context } from "hono";
import type { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { checkShape } from "../../platform/host/shape.ts";
import { alignKeys } from "./align-keys.ts";
import { withoutNulls } from "./go-values.ts";
import { LONG_NUMBER, parseExact } from "../../platform/host/exact-json.ts";

/**
 * Reads the request body and validates it against the schema.
 * @throws {ClusterError} with code `invalid-argument` if the JSON is malformed or a field has the wrong type. The
 * message names that field.
 */
export async function readBody<T extends z.ZodType>(c: Context, schema: T): Promise<z.output<T>> {
  return parseBody(await c.req.text(), schema);
}

/**
 * Like readBody(), for a body that has already been read.
 * @throws {ClusterError} with code `invalid-argument` if the body is invalid.
 */
export function parseBody<T extends z.ZodType>(
  text: string,
  schema: T,
  valuesMax?: number,
): z.output<T> {
  return checkRequest(alignKeys(decodeBody(text, valuesMax), schema), schema);
}

/**
 * Like parseBody(), for a body that is passed on, and whose maps may therefore have any key. The schema must leave
 * them unparsed, or use `relayedTextMap`.
 */
export function parseRelayedBody<T extends z.ZodType>(text: string, schema: T): z.output<T> {
  return checkShape(alignKeys(decodeBody(text), schema), schema);
}

/**
 * Like checkShape(), but refuses the key `__proto__`, which zod drops from maps and MessagePack renames.
 * @throws {ClusterError} with code `invalid-argument` if the value is invalid.
 */
export function checkRequest<T extends z.ZodType>(value: unknown, schema: T): z.output<T> {
  const path = pathToProtoKey(value);
  if (!path) return checkShape(value, schema);
  throw new ClusterError(
    "invalid-argument",
    `invalid value for ${path.join(".") || "the body"}: the key "__proto__" is not supported: rename it`,
  );
}

function pathToProtoKey(value: unknown): string[] | undefined {
  if (typeof value !== "object" || value === null) return undefined;
  if (Object.hasOwn(value, "__proto__")) return [];
  for (const [key, item] of Object.entries(value)) {
    const path = pathToProtoKey(item);
    if (path) return [key, ...path];
  }
  return undefined;
}

function decodeBody(text: string, valuesMax?: number): unknown {
  if (text.trim() === "") {
    throw new ClusterError("invalid-argument", "invalid JSON: the request has no body");
  }
  let parsed: unknown;
  try {
    parsed = JSON.parse(text);
  } catch (error) {
    // JSON.parse() throws a RangeError when the input is nested too deeply.
    if (!(error instanceof SyntaxError || error instanceof RangeError)) throw error;
    throw new ClusterError("invalid-argument", `invalid JSON: ${error.message}`);
  }
  // Go's decoder treats a body of `null` as an empty object.
  const body = withoutNulls(parsed ?? {}, valuesMax);
  // Exact parsing is several times slower, so it follows the check of the limits.
  return LONG_NUMBER.test(text) ? withoutNulls(parseExact(text, BigInt), valuesMax) : body;
}

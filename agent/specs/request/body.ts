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
  let body = withoutNulls(parsed ?? {}, valuesMax);
  // Exact parsing is several times slower, so it follows the check of the limits.
  if (LONG_NUMBER.test(text)) body = withoutNulls(parseExact(text, BigInt), valuesMax);
  return checkShape(alignKeys(body, schema), schema);
}

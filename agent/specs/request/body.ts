/** Request bodies: JSON text → checked value. Unknown fields are dropped, as Go's decoder does. */
import type { Context } from "hono";
import type { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { checkShape } from "../../host/shape.ts";
import { alignKeys } from "./align-keys.ts";
import { withoutNulls } from "./go-values.ts";

/**
 * The request's body in the schema's shape.
 * @throws {ClusterError} invalid-argument for text that is no JSON, and naming the field that is of
 * a wrong type.
 */
export async function readBody<T extends z.ZodType>(c: Context, schema: T): Promise<z.output<T>> {
  return parseBody(await c.req.text(), schema);
}

/** As readBody, of a text. @throws {ClusterError} invalid-argument */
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
    // A RangeError is one that is nested too deep for the parser itself.
    if (!(error instanceof SyntaxError || error instanceof RangeError)) throw error;
    throw new ClusterError("invalid-argument", `invalid JSON: ${error.message}`);
  }
  // To Go's decoder null is a body that says nothing.
  return checkShape(alignKeys(withoutNulls(parsed ?? {}, valuesMax), schema), schema);
}

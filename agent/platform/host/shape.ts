/** Validates external input against a schema, with errors that name the field. */
import type { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";

/**
 * If a schema's error message starts with this marker, the rest is used as the complete error, without the usual
 * "invalid value for …" prefix. Used where the wording must match Swarm's.
 */
export const WHOLE_TEXT = "\0";

/**
 * Parses `value` with the schema.
 * @throws {ClusterError} with code `invalid-argument` if it does not match. The message names the first invalid field.
 */
export function checkShape<T extends z.ZodType>(value: unknown, schema: T): z.output<T> {
  const result = schema.safeParse(value);
  if (result.success) return result.data;
  const issue = result.error.issues[0];
  if (issue?.message.startsWith(WHOLE_TEXT)) {
    throw new ClusterError("invalid-argument", issue.message.slice(WHOLE_TEXT.length));
  }
  const field = issue?.path.map(String).join(".") || "the body";
  throw new ClusterError(
    "invalid-argument",
    `invalid value for ${field}: ${issue?.message ?? "wrong type"}`,
  );
}

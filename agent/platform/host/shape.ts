/** Validates external input against a schema, with errors that name the field. */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { isObject } from "../../../core/parse-json.ts";

/**
 * If a schema's error message starts with this marker, the rest is used as the complete error, without the usual
 * "invalid value for …" prefix. Used where the wording must match Swarm's.
 */
export const WHOLE_TEXT = "\0";

/** A map of the engine's that is passed on. Unlike z.record(), this keeps the key `__proto__`. */
export const relayedTextMap = z.custom<Record<string, string>>(
  (value) => isObject(value) && Object.values(value).every((item) => typeof item === "string"),
  "expected a map of strings",
);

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

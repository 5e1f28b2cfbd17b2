/** The field schemas that spec-schema.ts and swarm-schema.ts share. */
import { z } from "zod";

export const text = z.string().exactOptional();
export const texts = z.array(z.string()).exactOptional();
export const textMap = z.record(z.string(), z.string());
export const flag = z.boolean().exactOptional();
export const integer = z.int().exactOptional();
export const count = z.int().nonnegative().exactOptional();

/**
 * Wraps `schema` so that it accepts the `allowed` enum values in any letter case, as Swarm does. Other values reach
 * `schema` unchanged, so that an error quotes them as they were sent.
 */
export function anyCase<T extends z.ZodType>(allowed: readonly string[], schema: T) {
  const fold = (value: unknown) =>
    typeof value === "string" && allowed.includes(value.toLowerCase())
      ? value.toLowerCase()
      : value;
  return z.preprocess(fold, schema).exactOptional();
}

export const logDriverSchema = z.object({
  Name: z.string().default(""),
  Options: textMap.exactOptional(),
});

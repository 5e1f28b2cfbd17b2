/** The field schemas that spec-schema.ts and swarm-schema.ts share. */
import { z } from "zod";
import { INT64_MAX, INT64_MIN, toInt64, UINT64_MAX } from "../../../core/objects/int64.ts";

export const text = z.string().exactOptional();
export const texts = z.array(z.string()).exactOptional();
export const textMap = z.record(z.string(), z.string());
const byteList = z.array(z.int().min(0).max(255));
/** A []byte, which Go reads from base64 or from a list of numbers. The result is a string that is yet to be checked. */
export const bytes = z.preprocess((value) => {
  const list = Array.isArray(value) ? byteList.safeParse(value).data : undefined;
  return list ? Buffer.from(list).toString("base64") : value;
}, z.string());
export const flag = z.boolean().exactOptional();

/** Returns a schema for an integer in a range. parseBody() gives it a bigint if a number would not be exact. */
export function integerIn(min: bigint, max: bigint, unit = "") {
  const isInRange = (value: unknown) =>
    (typeof value === "bigint" || (typeof value === "number" && Number.isSafeInteger(value))) &&
    value >= min &&
    value <= max;
  const describe = (value: unknown) =>
    typeof value === "number" || typeof value === "bigint" ? value : typeof value;
  return z
    .custom<number | bigint>(isInRange, {
      error: ({ input }) =>
        `expected an integer from ${min} to ${max}${unit}, received ${describe(input)}`,
    })
    .transform((value) => toInt64(value));
}

export const int64 = integerIn(INT64_MIN, INT64_MAX).exactOptional();
export const uint64 = integerIn(0n, UINT64_MAX).exactOptional();
export const uint32 = integerIn(0n, 2n ** 32n - 1n)
  .transform(Number)
  .exactOptional();
export const duration = integerIn(
  INT64_MIN,
  INT64_MAX,
  " (nanoseconds, up to 292 years)",
).exactOptional();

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

export const driverSchema = z.object({
  Name: z.string().default(""),
  Options: textMap.exactOptional(),
});

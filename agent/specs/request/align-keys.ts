/**
 * Corrects the letter case of JSON field names to match a schema. Docker's Go decoder ignores case, so scripts may send
 * `"healthCheck"` or `"name"`. Map keys, such as label names, are user data and are not changed.
 */
import type { z } from "zod";

/** The parts of a zod definition that are needed to walk a schema. Each schema type has only some of them. */
type Definition = {
  type: string;
  shape?: Record<string, z.ZodType>;
  element?: z.ZodType;
  innerType?: z.ZodType;
  valueType?: z.ZodType;
  in?: z.ZodType;
  out?: z.ZodType;
};

/**
 * Returns `value` with its field names spelled as in the schema. An exact match takes precedence over a case variant.
 */
export function alignKeys(value: unknown, schema: z.ZodType): unknown {
  if (typeof value !== "object" || value === null) return value;
  // The cast is needed because zod does not export a common type for these fields.
  const definition = schema.def as unknown as Definition;
  const { shape, element, innerType, valueType } = definition;
  if (innerType) return alignKeys(value, innerType);
  if (definition.type === "pipe") {
    const { in: first, out: last } = definition;
    // A zod pipe consists of a transform and a schema. The schema is `out` in a pipe made by preprocess(), and `in` in
    // a pipe made by transform().
    const isPreprocess = (first?.def as unknown as Definition | undefined)?.type === "transform";
    const next = isPreprocess ? last : first;
    return next ? alignKeys(value, next) : value;
  }
  if (Array.isArray(value)) {
    return element ? value.map((item: unknown) => alignKeys(item, element)) : value;
  }
  const entries = Object.entries(value);
  if (valueType) {
    return Object.fromEntries(entries.map(([key, item]) => [key, alignKeys(item, valueType)]));
  }
  if (!shape) return value;
  const spelling = new Map(Object.keys(shape).map((name) => [name.toLowerCase(), name]));
  return Object.fromEntries(
    entries.map(([key, item]) => {
      const canonical = Object.hasOwn(shape, key) ? key : spelling.get(key.toLowerCase());
      if (canonical === undefined) return [key, item];
      const name = canonical === key || !Object.hasOwn(value, canonical) ? canonical : key;
      const field = shape[canonical];
      return [name, field ? alignKeys(item, field) : item];
    }),
  );
}

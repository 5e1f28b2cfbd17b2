/**
 * Parses and applies the `filters` query parameter. An object must match every key, and any one value of each key.
 * Label filters are the exception: every value must match. Source: moby api/types/filters; SwarmKit manager/controlapi.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { ownValue } from "../../../core/parse-json.ts";
import { compilePattern } from "./pattern.ts";

export type Filters = ReadonlyMap<string, readonly string[]>;

/**
 * Parses Docker API filters. Accepts `{"key":{"value":true}}` and the legacy `{"key":["value"]}`.
 * @throws {ClusterError} with code `invalid-argument` for any other format, or for a key that is not in `accepted`.
 */
export function parseFilters(text: string | undefined, accepted: readonly string[]): Filters {
  const filters = new Map<string, string[]>();
  if (text === undefined || text === "") return filters;
  let parsed: unknown;
  try {
    parsed = JSON.parse(text);
  } catch (error) {
    if (!(error instanceof SyntaxError || error instanceof RangeError)) throw error;
    throw new ClusterError("invalid-argument", `invalid filter: ${error.message}`);
  }
  if (parsed === null) return filters;
  if (typeof parsed !== "object" || Array.isArray(parsed)) {
    throw new ClusterError("invalid-argument", "invalid filter: expected a JSON object");
  }
  for (const [key, raw] of Object.entries(parsed)) {
    if (!accepted.includes(key)) {
      throw new ClusterError("invalid-argument", `invalid filter '${key}'`);
    }
    const values = filterValues(raw);
    if (!values) {
      throw new ClusterError(
        "invalid-argument",
        `invalid filter '${key}': expected a list of strings`,
      );
    }
    if (values.length > 0) filters.set(key, values);
  }
  return filters;
}

/**
 * Parses filters without checking their keys, because Docker Engine will validate them. Returns undefined if the text
 * is malformed.
 */
export function parseAnyFilters(text: string | undefined): Filters | undefined {
  try {
    const parsed: unknown = JSON.parse(text || "{}");
    return parseFilters(text, typeof parsed === "object" && parsed ? Object.keys(parsed) : []);
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof ClusterError) return undefined;
    throw error;
  }
}

function filterValues(raw: unknown): string[] | undefined {
  if (Array.isArray(raw)) {
    return raw.every((value) => typeof value === "string") ? raw : undefined;
  }
  if (typeof raw !== "object" || raw === null) return undefined;
  const chosen = Object.entries(raw).filter(([, isChosen]) => isChosen === true);
  return chosen.map(([value]) => value);
}

/**
 * Caches filter values grouped by length. A match then costs one set lookup per distinct length, which matters because
 * a query can have thousands of values and is tested against every object.
 */
const byLength = new WeakMap<readonly string[], ReadonlyMap<number, ReadonlySet<string>>>();

function valuesByLength(values: readonly string[]): ReadonlyMap<number, ReadonlySet<string>> {
  const cached = byLength.get(values);
  if (cached) return cached;
  const groups = new Map<number, Set<string>>();
  for (const value of values) {
    const group = groups.get(value.length);
    if (group) group.add(value);
    else groups.set(value.length, new Set([value]));
  }
  byLength.set(values, groups);
  return groups;
}

/** Returns true if the key has no filter, or `text` starts with one of its values. */
export function matchesPrefix(filters: Filters, key: string, text: string): boolean {
  const values = filters.get(key);
  if (!values) return true;
  for (const [length, group] of valuesByLength(values)) {
    if (length <= text.length && group.has(text.slice(0, length))) return true;
  }
  return false;
}

/** Returns true if the key has no filter, or `text` equals one of its values. */
export function matchesExactly(filters: Filters, key: string, text: string): boolean {
  const values = filters.get(key);
  return !values || valuesByLength(values).get(text.length)?.has(text) === true;
}

/**
 * Limits the number of regular expressions per filter key, because each is tested against every object. Plain names and
 * IDs do not count.
 */
const PATTERNS_MAX = 100;
const patterns = new WeakMap<readonly string[], readonly ((text: string) => boolean)[]>();

/**
 * Returns true if `text` matches one of the filter values for `key`, or if `key` has no filter. As in the engine, the
 * values are regular expressions. An invalid or oversized expression is matched as a literal substring.
 * @throws {ClusterError} with code `invalid-argument` if there are too many expressions.
 */
export function matchesPattern(filters: Filters, key: string, text: string): boolean {
  const values = filters.get(key);
  if (!values || matchesExactly(filters, key, text)) return true;
  let matchers = patterns.get(values);
  if (!matchers) {
    const substringMatcher = (value: string) => (candidate: string) => candidate.includes(value);
    const literals = values.filter((value) => /^[\w-]*$/.test(value));
    const expressions = values.filter((value) => !/^[\w-]*$/.test(value));
    if (expressions.length > PATTERNS_MAX) {
      throw new ClusterError(
        "invalid-argument",
        `invalid filter '${key}': ${expressions.length} patterns exceed the limit of ${PATTERNS_MAX}`,
      );
    }
    matchers = [
      ...literals.map(substringMatcher),
      ...expressions.map((value) => compilePattern(value) ?? substringMatcher(value)),
    ];
    patterns.set(values, matchers);
  }
  return matchers.some((matches) => matches(text));
}

/** Returns true if the labels satisfy every `name` or `name=value` filter of the key. */
export function matchesLabels(filters: Filters, key: string, labels: Labels | undefined): boolean {
  return (filters.get(key) ?? []).every((filter) => {
    const equals = filter.indexOf("=");
    if (equals === -1) return ownValue(labels, filter) !== undefined;
    const [name, value] = [filter.slice(0, equals), filter.slice(equals + 1)];
    const actual = ownValue(labels, name);
    return actual !== undefined && (value === "" || actual === value);
  });
}

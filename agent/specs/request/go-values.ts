/** Reads and writes JSON and query values the way Go does, for compatibility with Docker clients. */
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";

/** The range of times that RFC 3339 can represent. */
const YEAR_1_MS = Date.parse("0001-01-01T00:00:00Z");
const TIME_MS_MAX = Date.UTC(9999, 11, 31, 23, 59, 59, 999);

/**
 * Formats a time as Go's RFC3339Nano does: in UTC, without trailing zeros. An out-of-range value becomes Go's zero
 * time. Older managers may have stored such values from node reports.
 */
export function goTime(atMs: UnixMs): string {
  if (!(atMs >= YEAR_1_MS && atMs <= TIME_MS_MAX)) return "0001-01-01T00:00:00Z";
  const text = new Date(atMs).toISOString();
  // This runs twice for each object of a list, and a regular expression is much slower.
  if (!text.endsWith("0Z")) return text;
  return `${text.slice(0, text.endsWith("000Z") ? -5 : text.endsWith("00Z") ? -3 : -2)}Z`;
}

/** The nesting limit for a request body, far above the depth of any valid spec. */
const DEPTH_MAX = 100;
/**
 * Limits the number of JSON values in a request body, because each takes microseconds to process. The limit still
 * allows a service that publishes every port.
 */
const VALUES_MAX = 400_000;

/**
 * Normalizes a parsed body as Go's decoder would. Null fields are removed at every depth, and lone surrogates become
 * U+FFFD so that all managers store the same string.
 * @throws {ClusterError} with code `invalid-argument` if the body is nested too deeply or has too many values.
 */
export function withoutNulls(value: unknown, valuesMax = VALUES_MAX): unknown {
  return withoutNullsBelow(value, 0, { max: valuesMax, left: valuesMax });
}

function withoutNullsBelow(
  value: unknown,
  depth: number,
  budget: { max: number; left: number },
): unknown {
  budget.left -= 1;
  if (budget.left < 0) {
    throw new ClusterError(
      "invalid-argument",
      `invalid JSON: the body has more than ${budget.max} values`,
    );
  }
  if (typeof value === "string") return value.toWellFormed();
  if (typeof value !== "object" || value === null) return value;
  if (depth >= DEPTH_MAX) {
    throw new ClusterError(
      "invalid-argument",
      `invalid JSON: the body is nested deeper than ${DEPTH_MAX} levels`,
    );
  }
  const convert = (item: unknown) => withoutNullsBelow(item, depth + 1, budget);
  if (Array.isArray(value)) return value.map(convert);
  // Use fromEntries(), because assigning to the key "__proto__" would set the object's prototype.
  return Object.fromEntries(
    Object.entries(value)
      .filter(([, field]) => field !== null && field !== undefined)
      .map(([key, field]) => [key.toWellFormed(), convert(field)]),
  );
}

/**
 * Drops fields that are zero, false or empty, like Go's `omitempty`. The fields in `keep` are pointers in Go, so their
 * zero values are kept.
 */
export function omitEmpty<T extends object>(value: T, keep: readonly string[] = []): T {
  const kept = Object.entries(value).filter(
    ([key, field]) => keep.includes(key) || !isGoZero(field),
  );
  // The cast is safe because the fields that can be dropped are optional in T.
  return Object.fromEntries(kept) as T;
}

function isGoZero(value: unknown): boolean {
  if (value === undefined || value === null || value === "" || value === 0) return true;
  return value === false || (Array.isArray(value) && value.length === 0);
}

/** Reports whether Go decodes the text as a []byte. Buffer.from() would also skip invalid characters. */
export function isBase64(text: string): boolean {
  const bare = text.replace(/[\r\n]/g, "");
  return bare.length % 4 === 0 && /^[A-Za-z0-9+/]*={0,2}$/.test(bare);
}

/** Returns true for an empty map, which Go's `omitempty` would drop. */
export function isEmptyMap(value: unknown): boolean {
  return typeof value === "object" && value !== null && Object.keys(value).length === 0;
}

/**
 * Parses a boolean query parameter. An empty or absent parameter is false.
 * @throws {ClusterError} with code `invalid-argument` if Go's ParseBool would reject the value.
 */
export function parseGoBool(name: string, text: string | undefined): boolean {
  if (text === undefined || text === "") return false;
  if (/^(?:1|t|T|true|TRUE|True)$/.test(text)) return true;
  if (/^(?:0|f|F|false|FALSE|False)$/.test(text)) return false;
  throw new ClusterError("invalid-argument", `invalid value for ${name}: ${text}`);
}

/**
 * Like parseGoBool(), with the longer error message that Docker uses for some parameters.
 * @throws {ClusterError} with code `invalid-argument` if the text is not a boolean.
 */
export function parseFlag(name: string, text: string | undefined): boolean {
  try {
    return parseGoBool(name, text);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    const detail = `strconv.ParseBool: parsing "${text}": invalid syntax`;
    throw new ClusterError(error.code, `${error.message}: ${detail}`);
  }
}

/** Parses a boolean leniently, as Docker does. Every value is true except "", "0", "no", "false" and "none". */
export function isTruthy(text: string | undefined): boolean {
  return !["", "0", "no", "false", "none"].includes((text ?? "").trim().toLowerCase());
}

/**
 * Parses the `version` query parameter of an update.
 * @throws {ClusterError} with code `invalid-argument` and Docker's message if it is not an unsigned integer.
 */
export function parseVersion(kind: string, text: string | undefined): number {
  if (text !== undefined && /^\d{1,16}$/.test(text)) return Number(text);
  const value = text ?? "";
  // Docker uses a shorter message for secrets and configs.
  if (kind === "secret" || kind === "config") {
    throw new ClusterError("invalid-argument", `invalid ${kind} version`);
  }
  throw new ClusterError(
    "invalid-argument",
    `invalid ${kind} version '${value}': strconv.ParseUint: parsing "${value}": invalid syntax`,
  );
}

/** Parses durations, sizes and CPU counts as Docker does. The parsers return `undefined` for invalid input. */
import { parseGoDurationMs } from "../../../../core/objects/go-duration.ts";
import { NS_PER_MS } from "../../../../core/objects/object-meta.ts";

/** Parses a duration such as `1m30s` into nanoseconds. Source: Go, time.ParseDuration. */
export function parseDurationNs(text: string): number | undefined {
  const ms = parseGoDurationMs(text.replace(/(^|[a-zµ])\./g, "$10."));
  return ms === undefined ? undefined : Math.round(ms * NS_PER_MS);
}

const SIZE = /^(\d+(?:\.\d+)*) ?([kmgtp])?i?b?$/i;

/** Parses a size such as `50m` or `1gb`, in powers of 1024. Source: docker/go-units, RAMInBytes. */
export function parseSizeBytes(text: string): number | undefined {
  const match = SIZE.exec(text);
  const amount = Number(match?.[1]);
  if (!match || Number.isNaN(amount)) return undefined;
  const power = " kmgtp".indexOf((match[2] ?? " ").toLowerCase());
  const bytes = Math.trunc(amount * 1024 ** power);
  return Number.isSafeInteger(bytes) ? bytes : undefined;
}

const NANO_DIGITS = 9;

/** Parses a CPU count such as `0.5`, with at most nine decimals, into nano-CPUs. Source: docker/cli opts.ParseCPUs. */
export function parseNanoCpus(text: string): number | undefined {
  const match = /^(\d*)(?:\.(\d*))?$/.exec(text);
  const [, whole = "", fraction = ""] = match ?? [];
  const digits = fraction.replace(/(?<!0)0+$/, "");
  if (!match || whole + fraction === "" || digits.length > NANO_DIGITS) return undefined;
  const nano = Number(`${whole}${digits.padEnd(NANO_DIGITS, "0")}`);
  return Number.isSafeInteger(nano) ? nano : undefined;
}

const GO_FIXED_MIN = 1e-4;
const GO_FIXED_MAX = 1e6;
/** JavaScript prints integers of this size or larger with an exponent. */
const EXPONENT_MIN = 1e21;

/**
 * Formats a number like Go's `%v`, as the Docker CLI does for numbers in `environment`. `isFloat` is true if the number
 * was written with a decimal point or an exponent, even if its value is an integer.
 */
export function goNumber(value: number, isFloat = !Number.isInteger(value)): string {
  if (value === 0 || (!isFloat && Math.abs(value) < EXPONENT_MIN)) return String(value);
  const isFixed = Math.abs(value) >= GO_FIXED_MIN && Math.abs(value) < GO_FIXED_MAX;
  const text = isFixed ? String(value) : value.toExponential();
  return text.replace(/e([+-])(\d)$/, "e$10$2");
}

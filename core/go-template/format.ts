/**
 * Formats values as Go's fmt package does, including its output for a mismatched verb (`%!d(string=a)`), so that a
 * template renders the same as in Docker Swarm.
 *
 * Source: Go fmt, package description and print.go.
 */
import { ArgumentError, isStruct, TEXT_LENGTH_MAX, typeName, type Value } from "./value.ts";

/** The largest width or precision that Go accepts. Source: Go fmt/print.go tooLarge. */
const WIDTH_MAX = 1_000_000;

/** Formats a value in Go's default format, as used by `print` and by `{{.Field}}`. */
export function formatValue(value: Value): string {
  if (value === null) return "<nil>";
  if (value instanceof Map) {
    const entries = [...value].sort(([a], [b]) => (a < b ? -1 : 1));
    return `map[${entries.map(([key, item]) => `${key}:${formatValue(item)}`).join(" ")}]`;
  }
  if (isStruct(value)) return `{${Object.values(value).map(formatValue).join(" ")}}`;
  return typeof value === "number" ? formatFloat(value, "g") : String(value);
}

/** Implements fmt.Sprint, which adds a space between two operands when neither is a string. */
export function print(values: readonly Value[]): string {
  const isText = (value: Value | undefined) => typeof value === "string";
  return values
    .map((value, i) => {
      const needsSpace = i > 0 && !isText(value) && !isText(values[i - 1]);
      return `${needsSpace ? " " : ""}${formatValue(value)}`;
    })
    .join("");
}

type Verb = { flags: string; width?: number; precision?: number; letter: string };

/**
 * Implements fmt.Sprintf, including explicit argument indexes (`%[1]d`).
 * @throws {ArgumentError} when the output is too long.
 */
export function printf(format: string, values: readonly Value[]): string {
  let next = 0;
  let isReordered = false;
  let length = 0;
  const readNumber = (text: string | undefined): number | undefined => {
    if (text !== "*") return text === undefined ? undefined : Number(text);
    const value = values[next++];
    return typeof value === "bigint" ? Number(value) : undefined;
  };
  const pattern = /%([-+# 0]*)(\*|\d+)?(?:\.(\*|\d*))?(?:\[(\d+)\])?([\s\S]?)/gu;
  const text = format.replace(pattern, (_all, flags, width, precision, index, letter) => {
    if (letter === "%") return "%";
    if (letter === "") return "%!(NOVERB)";
    const verb: Verb = { flags, letter };
    const widthValue = readNumber(width);
    const precisionValue = readNumber(precision);
    if (Math.abs(widthValue ?? 0) > WIDTH_MAX) return "%!(BADWIDTH)";
    if ((precisionValue ?? 0) > WIDTH_MAX) return "%!(BADPREC)";
    if (widthValue !== undefined) verb.width = Math.abs(widthValue);
    if (widthValue !== undefined && widthValue < 0) verb.flags += "-";
    // As in Go, a negative precision counts as none.
    if (precisionValue !== undefined && precisionValue >= 0) verb.precision = precisionValue;
    if (index !== undefined) {
      isReordered = true;
      next = Number(index) - 1;
    }
    const value = values[next++];
    if (value === undefined) return `%!${letter}(${index === undefined ? "MISSING" : "BADINDEX"})`;
    const formatted = pad(formatWithVerb(verb, value), verb, value);
    length += formatted.length;
    if (length > TEXT_LENGTH_MAX)
      throw new ArgumentError(
        `the output of printf is too long: the limit is ${TEXT_LENGTH_MAX} characters`,
      );
    return formatted;
  });
  const extra = isReordered ? [] : values.slice(next);
  if (extra.length === 0) return text;
  const formatted = extra.map((value) =>
    value === null ? "<nil>" : `${typeName(value)}=${formatValue(value)}`,
  );
  return `${text}%!(EXTRA ${formatted.join(", ")})`;
}

/** Returns at most the first `count` code points, without reading the rest of a long text. */
function charactersOf(text: string, count: number): string[] {
  return Array.from(text.slice(0, 2 * count)).slice(0, count);
}

function pad(text: string, { flags, width = 0 }: Verb, value: Value): string {
  const missing = width - charactersOf(text, width).length;
  if (missing <= 0) return text;
  if (flags.includes("-")) return text + " ".repeat(missing);
  if (!flags.includes("0")) return " ".repeat(missing) + text;
  const sign = typeof value === "string" ? "" : (/^[+\- ]/.exec(text)?.[0] ?? "");
  return sign + "0".repeat(missing) + text.slice(sign.length);
}

function formatWithVerb(verb: Verb, value: Value): string {
  const { letter } = verb;
  if (letter === "T") return typeName(value);
  const formatted =
    typeof value === "string"
      ? formatString(verb, value)
      : typeof value === "bigint"
        ? formatInteger(verb, value)
        : typeof value === "number"
          ? formatNumber(verb, value)
          : letter === "v" || (letter === "t" && typeof value === "boolean")
            ? formatValue(value)
            : undefined;
  if (formatted !== undefined) return formatted;
  return value === null
    ? `%!${letter}(<nil>)`
    : `%!${letter}(${typeName(value)}=${formatValue(value)})`;
}

function formatString({ flags, precision, letter }: Verb, value: string): string | undefined {
  const truncated = precision === undefined ? value : charactersOf(value, precision).join("");
  if (letter === "s" || (letter === "v" && !flags.includes("#"))) return truncated;
  if (letter === "q" || letter === "v") return quote(truncated);
  if (letter !== "x" && letter !== "X") return undefined;
  const hex = new TextEncoder().encode(truncated).slice(0, precision).toHex();
  const text = flags.includes(" ") ? hex.replaceAll(/..(?!$)/g, "$& ") : hex;
  return letter === "x" ? text : text.toUpperCase();
}

/** Implements strconv.Quote, except that the only unprintable characters it escapes are ASCII control codes. */
export function quote(text: string): string {
  // JSON escapes \b and \f as Go does, but writes other control characters as \u00xx where Go uses \x.
  return JSON.stringify(text).replaceAll(/\\u00([01][\da-f])/g, (_all, hex: string) =>
    hex === "07" ? "\\a" : hex === "0b" ? "\\v" : `\\x${hex}`,
  );
}

const BASES: Record<string, [base: number, prefix: string]> = {
  d: [10, ""],
  v: [10, ""],
  b: [2, "0b"],
  o: [8, "0"],
  O: [8, "0o"],
  x: [16, "0x"],
  X: [16, "0X"],
};

function formatInteger({ flags, precision = 0, letter }: Verb, value: bigint): string | undefined {
  const isCharacter = value >= 0n && value <= 0x10ffffn;
  const character = isCharacter ? String.fromCodePoint(Number(value)) : "\uFFFD";
  if (letter === "c") return character;
  if (letter === "q") return `'${quote(character).slice(1, -1).replace("'", "\\'")}'`;
  if (letter === "U") return `U+${value.toString(16).toUpperCase().padStart(4, "0")}`;
  const radix = Object.hasOwn(BASES, letter) ? BASES[letter] : undefined;
  if (!radix) return undefined;
  const [base, prefix] = radix;
  const digits = (value < 0n ? -value : value).toString(base).padStart(precision, "0");
  const isPrefixed = letter === "O" || flags.includes("#");
  const text = (isPrefixed ? prefix : "") + (letter === "X" ? digits.toUpperCase() : digits);
  return signOf(value < 0n, flags) + text;
}

function signOf(isNegative: boolean, flags: string): string {
  return isNegative ? "-" : flags.includes("+") ? "+" : flags.includes(" ") ? " " : "";
}

function formatNumber({ flags, precision, letter }: Verb, value: number): string | undefined {
  const form = letter === "v" ? "g" : letter === "F" ? "f" : letter;
  if (!/^[efgEG]$/.test(form)) return undefined;
  const text = formatFloat(Math.abs(value), form.toLowerCase(), precision);
  return signOf(value < 0, flags) + (/[EG]/.test(form) ? text.toUpperCase() : text);
}

/** Formats a float as Go does: exponents have two digits, and `g` without a precision uses the shortest exact form. */
function formatFloat(value: number, form: string, precision?: number): string {
  const digits = Math.min(precision ?? 6, 100);
  const twoDigits = (text: string) => text.replace(/e([+-])(\d)$/, "e$10$2");
  if (form === "f") return value.toFixed(digits);
  if (form === "e") return twoDigits(value.toExponential(digits));
  const significant = Math.max(1, digits);
  const shortest = precision === undefined ? value : Number(value.toPrecision(significant));
  const exponent = shortest === 0 ? 0 : Number(shortest.toExponential().split("e")[1]);
  const needsExponent = exponent < -4 || exponent >= significant;
  if (needsExponent) return twoDigits(shortest.toExponential());
  // JavaScript may print a small number with an exponent where Go uses fixed notation.
  const text = String(shortest);
  return text.includes("e-") ? shortest.toFixed(20).replace(/0+$/, "") : text;
}

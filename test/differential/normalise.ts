/**
 * Replaces values that always differ between two clusters (IDs, digests, times, allocated addresses, tokens,
 * certificates, dynamic ports) with placeholders, so that the rest can be compared exactly. Addresses in 10.99.0.0/16
 * are kept, because the cases choose them.
 */

export type KnownValues = {
  /** Values that steps saved, by name. */
  saved: ReadonlyMap<string, string>;
  /** Every id seen on this side; the CLI shows their first 12 characters. */
  ids: ReadonlySet<string>;
};

const ID = /\b[a-z0-9]{25}\b/g;

/** Returns the object IDs that occur in a text. */
export function idsIn(text: string): string[] {
  return text.match(ID) ?? [];
}

/**
 * Returns true if the text has a 12-letter word. It could be a truncated ID, so the caller fetches the cluster's IDs.
 */
export function mayContainShortId(text: string): boolean {
  return /\b[a-z]{12}\b/.test(text);
}

/** These patterns are applied first, because the long values that they match can contain ID-like substrings. */
const WHOLE_PATTERNS: [RegExp, string][] = [
  [/-----BEGIN [A-Z ]+-----[\s\S]*?-----END [A-Z ]+-----\n?/g, "<pem>"],
  [/SWMTKN-1-[a-z0-9]+-[a-z0-9]+/g, "<token>"],
  [/SWMKEY-1-[A-Za-z0-9+/]+/g, "<key>"],
  // A base64-encoded P-256 public key.
  [/\bMFkwEwYH[A-Za-z0-9+/]+=*/g, "<public key>"],
  [/\bsha256:[0-9a-f]{64}\b/g, "<digest>"],
  [/\b[0-9a-f]{64}\b/g, "<hex64>"],
];

const PATTERNS: [RegExp, string][] = [
  [ID, "<id>"],
  [
    /\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?: ?(?:Z|\+0000 UTC|[+-]\d\d:\d\d))?(?: UTC)?/g,
    "<time>",
  ],
  [/\b(?:less than a|about a|about an|\d+) (?:second|minute|hour)s?(?: ago)?\b/gi, "<ago>"],
  [/\b10\.(?!99\.)\d{1,3}\.\d{1,3}\.\d{1,3}(?:\/\d+)?\b/g, "<ip>"],
  [/\b3(?:[01]\d{3}|2[0-7]\d{2})\b(?=[->'/\\s]|$)/g, "<port>"],
  // An ID that the CLI truncated to 12 characters, recognised by containing a digit. One in 300 is all digits.
  [/\b(?=[a-z]*[0-9])[a-z0-9]{12}\b/g, "<id>"],
];

/** Replaces variable values with placeholders, and shortens table padding to two spaces. */
export function normaliseText(text: string, known: KnownValues): string {
  let result = text;
  for (const [pattern, placeholder] of WHOLE_PATTERNS) {
    result = result.replaceAll(pattern, placeholder);
  }
  const [numbers, texts] = partition(known.saved);
  for (const [name, value] of texts) {
    result = result.replaceAll(value, `<${name}>`);
    if (value.length === 25) result = result.replaceAll(value.slice(0, 12), `<${name}>`);
  }
  for (const id of known.ids) {
    result = result.replaceAll(id, "<id>");
    if (!/[0-9]/.test(id.slice(0, 12))) result = result.replaceAll(id.slice(0, 12), "<id>");
  }
  for (const [pattern, placeholder] of PATTERNS) result = result.replaceAll(pattern, placeholder);
  // Replace saved numbers last, after timestamps have become placeholders, so that they cannot match inside one.
  for (const [name, value] of numbers) {
    result = result.replaceAll(new RegExp(`\\b${value}\\b`, "g"), `<${name}>`);
  }
  return result
    .split("\n")
    .map((line) => line.replaceAll(/ {3,}/g, "  ").trimEnd())
    .join("\n")
    .trimEnd();
}

/** Splits the saved values into numbers and other strings, dropping those too short to replace unambiguously. */
function partition(saved: KnownValues["saved"]): [[string, string][], [string, string][]] {
  const long = [...saved].filter(([, value]) => value.length >= 4);
  const isNumber = ([, value]: [string, string]) => /^\d+$/.test(value);
  return [long.filter(isNumber), long.filter((one) => !isNumber(one))];
}

/** JSON keys whose numeric values differ on every run. */
const VOLATILE_NUMBERS = new Set(["Index", "time", "timeNano", "PID", "Pid"]);

/** Replaces variable values with placeholders. Lists of objects are sorted, because the API guarantees no order. */
export function normaliseJson(value: unknown, known: KnownValues, key = ""): unknown {
  if (typeof value === "string") {
    // The cluster allocates VXLAN IDs below 5000; higher IDs are chosen by the case and are compared.
    if (key.endsWith("vxlanid_list") && /^4\d{3}$/.test(value)) return "<vni>";
    return normaliseText(value, known);
  }
  if (typeof value === "number") {
    if (VOLATILE_NUMBERS.has(key)) return "<n>";
    return key === "PublishedPort" && value >= 30_000 && value <= 32_767 ? "<port>" : value;
  }
  if (Array.isArray(value)) {
    const items = value.map((item) => normaliseJson(item, known, key));
    return items.every((item) => typeof item === "object" && item !== null)
      ? items.toSorted((a, b) => compareTexts(JSON.stringify(a), JSON.stringify(b)))
      : items;
  }
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value)
      .map(
        ([name, field]) => [normaliseText(name, known), normaliseJson(field, known, name)] as const,
      )
      .toSorted(([a], [b]) => compareTexts(a, b)),
  );
}

const compareTexts = (a: string, b: string) => (a < b ? -1 : a > b ? 1 : 0);

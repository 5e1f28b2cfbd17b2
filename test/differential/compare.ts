/** Compares the outcomes of one step on both sides and returns the differences. Performs no I/O. */
import { type KnownValues, normaliseJson, normaliseText } from "./normalise.ts";

/** A step's output by part: `code`, `stdout` and `stderr` for a command; `status`, `header x` and `body` for HTTP. */
export type Outcome = ReadonlyMap<string, string>;

export type Difference = {
  /** The location: `stdout`, `status`, `header api-version`, or a JSON path such as `body[].Spec.Name`. */
  where: string;
  stock: string;
  shoal: string;
};

export type Observation = { outcome: Outcome; known: KnownValues };

/**
 * Returns the differences between two outcomes. If the exit code or HTTP status differs, the other parts would differ
 * too, so it returns a single difference at `result`, formatted as `code stdout stderr` or `status message`.
 */
export function compareOutcomes(stock: Observation, shoal: Observation): Difference[] {
  const left = summary(stock);
  const right = summary(shoal);
  if (left.code !== right.code) return [{ where: "result", stock: left.text, shoal: right.text }];
  const names = new Set([...stock.outcome.keys(), ...shoal.outcome.keys()]);
  return [...names].flatMap((name) =>
    comparePart(
      name,
      [stock.outcome.get(name), stock.known],
      [shoal.outcome.get(name), shoal.known],
    ),
  );
}

function summary({ outcome, known }: Observation): { code: string; text: string } {
  const code = outcome.get("code") ?? outcome.get("status") ?? outcome.get("error") ?? "";
  const body = outcome.get("body");
  const said =
    body === undefined
      ? [outcome.get("stdout") ?? "", outcome.get("stderr") ?? ""]
      : [messageOf(body) ?? body];
  const texts = said.map((text) => normaliseText(text, known)).filter((text) => text !== "");
  return { code, text: [code, ...texts].join(" ") };
}

function messageOf(body: string): string | undefined {
  const value = tryJson(body)?.value;
  return isObject(value) && typeof value["message"] === "string" ? value["message"] : undefined;
}

function comparePart(
  name: string,
  [stock, stockKnown]: [string | undefined, KnownValues],
  [shoal, shoalKnown]: [string | undefined, KnownValues],
): Difference[] {
  const stockJson = parseJson(stock);
  const shoalJson = parseJson(shoal);
  if (stockJson && shoalJson) {
    return compareJson(
      name,
      normaliseJson(stockJson.value, stockKnown),
      normaliseJson(shoalJson.value, shoalKnown),
    );
  }
  const left = stock === undefined ? "(absent)" : normaliseText(stock, stockKnown);
  const right = shoal === undefined ? "(absent)" : normaliseText(shoal, shoalKnown);
  return left === right ? [] : [{ where: name, stock: left, shoal: right }];
}

/** Parses only objects and arrays, so a bare number or word is compared as text. JSON lines become an array. */
function parseJson(text: string | undefined): { value: unknown } | undefined {
  const trimmed = text?.trim() ?? "";
  if (!/^[[{]/.test(trimmed)) return undefined;
  const whole = tryJson(trimmed);
  if (whole) return whole;
  const lines = trimmed.split("\n").map(tryJson);
  return lines.every((line) => line !== undefined)
    ? { value: lines.map((line) => line.value) }
    : undefined;
}

function tryJson(text: string): { value: unknown } | undefined {
  try {
    return { value: JSON.parse(text) };
  } catch {
    return undefined;
  }
}

function compareJson(where: string, stock: unknown, shoal: unknown): Difference[] {
  if (Array.isArray(stock) && Array.isArray(shoal)) {
    if (stock.length !== shoal.length) {
      return [difference(`${where}[]`, subtractItems(stock, shoal), subtractItems(shoal, stock))];
    }
    return stock.flatMap((item, index) => compareJson(`${where}[]`, item, shoal[index]));
  }
  if (isObject(stock) && isObject(shoal)) {
    const keys = new Set([...Object.keys(stock), ...Object.keys(shoal)]);
    return [...keys].flatMap((key) => compareJson(`${where}.${key}`, stock[key], shoal[key]));
  }
  return Object.is(stock, shoal) ? [] : [difference(where, stock, shoal)];
}

/** Returns the items that `others` lacks, counting duplicates. */
function subtractItems(items: unknown[], others: unknown[]): unknown[] {
  const left = others.map((other) => JSON.stringify(other));
  return items.filter((item) => {
    const found = left.indexOf(JSON.stringify(item));
    if (found !== -1) left.splice(found, 1);
    return found === -1;
  });
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function difference(where: string, stock: unknown, shoal: unknown): Difference {
  const show = (value: unknown) => (value === undefined ? "(absent)" : JSON.stringify(value));
  return { where, stock: show(stock), shoal: show(shoal) };
}

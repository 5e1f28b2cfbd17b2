/** Parses untrusted JSON. Invalid input returns undefined, which then fails schema validation. */
export function parseJson(text: unknown): unknown {
  try {
    return JSON.parse(String(text));
  } catch (error) {
    // JSON.parse() throws a RangeError when the input is nested too deeply.
    if (!(error instanceof SyntaxError || error instanceof RangeError)) throw error;
    return undefined;
  }
}

/** Reports whether the value is a JSON object, as opposed to an array or a scalar. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Looks up a name that a user has chosen. `map[key]` would also find inherited properties, such as `constructor`. */
export function ownValue<T>(map: Readonly<Record<string, T>> | undefined, key: string) {
  return map && Object.hasOwn(map, key) ? map[key] : undefined;
}

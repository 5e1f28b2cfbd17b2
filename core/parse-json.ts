/** Parses untrusted JSON. Invalid input returns undefined, which then fails schema validation. */
export function parseJson(text: unknown): unknown {
  try {
    return JSON.parse(String(text));
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return undefined;
  }
}

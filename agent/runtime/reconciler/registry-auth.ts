import { parseJson } from "../../../core/parse-json.ts";

/** Decodes an X-Registry-Auth value. Returns `undefined` if it is empty or malformed. */
export function decodeRegistryAuth(registryAuth: string): Record<string, string> | undefined {
  const value = parseJson(Buffer.from(registryAuth, "base64").toString("utf8"));
  if (typeof value !== "object" || value === null || Object.keys(value).length === 0) {
    return undefined;
  }
  return Object.fromEntries(
    Object.entries(value).filter(([, text]) => typeof text === "string" && text !== ""),
  );
}

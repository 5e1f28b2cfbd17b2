/** Reads the JSON files in the Docker CLI's configuration directory. */
import { readFileSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { z } from "zod";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import { decodeText } from "../platform/host/text-file.ts";
import { IS_WINDOWS } from "./client-os.ts";

export type Env = Record<string, string | undefined>;

export function dockerConfigDir(env: Env): string {
  // On Windows, Docker ignores HOME, which Git Bash sets.
  return env["DOCKER_CONFIG"] || join((!IS_WINDOWS && env["HOME"]) || homedir(), ".docker");
}

/** An object schema whose field names match in any letter case, as in Go's JSON decoder. */
export function goObject<Shape extends z.ZodRawShape>(shape: Shape) {
  const names = new Map(Object.keys(shape).map((name) => [name.toLowerCase(), name]));
  return z.preprocess((value) => {
    if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
    return Object.fromEntries(
      Object.entries(value).map(([key, field]) => [names.get(key.toLowerCase()) ?? key, field]),
    );
  }, z.object(shape));
}

/**
 * Reads a text file. Returns undefined if it does not exist.
 * @throws {ClusterError} with code `invalid-argument` if the file cannot be read or decoded.
 */
export function readOptionalFile(path: string, decode = decodeText): string | undefined {
  let bytes: Buffer;
  try {
    bytes = readFileSync(path);
  } catch (cause) {
    const { code } = cause as NodeJS.ErrnoException;
    if (code === "ENOENT" || code === "ENOTDIR") return undefined;
    throw new ClusterError("invalid-argument", `Cannot read ${path}: ${reasonOf(cause)}`, {
      cause,
    });
  }
  const text = decode(bytes);
  if (text !== undefined) return text;
  throw new ClusterError(
    "invalid-argument",
    `Cannot read ${path}: its text encoding is not supported; save it as UTF-8`,
  );
}

/**
 * Parses and validates JSON. Like the Docker CLI, treats an empty string as an empty object. Errors name `source` and
 * never quote the JSON, which may contain passwords.
 * @throws {ClusterError} with code `invalid-argument` if the JSON is malformed or does not match the schema.
 */
export function parseDockerJson<T>(source: string, text: string, schema: z.ZodType<T>): T {
  let parsed: unknown;
  try {
    parsed = JSON.parse(text.trim() || "{}");
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    throw new ClusterError("invalid-argument", `Cannot read ${source}: it is not valid JSON`);
  }
  const result = schema.safeParse(parsed);
  if (result.success) return result.data;
  const field = result.error.issues[0]?.path.join(".") || "the top-level value";
  throw new ClusterError("invalid-argument", `Cannot read ${source}: ${field} has the wrong type`);
}

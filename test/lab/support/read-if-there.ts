import { readFileSync } from "node:fs";

/**
 * Reads a file, or returns an empty buffer if it is gone: the running agent may rename a temporary file at any time.
 */
export function readIfExists(file: string): Buffer {
  try {
    return readFileSync(file);
  } catch (error) {
    if (error instanceof Error && "code" in error && error.code === "ENOENT")
      return Buffer.alloc(0);
    throw error;
  }
}

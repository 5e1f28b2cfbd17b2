/** Reads package-lock.json, which pins both the bundled packages and Bun's runtimes. */
import { readFileSync } from "node:fs";
import { join } from "node:path";

export const ROOT = join(import.meta.dir, "../..");

export type LockedPackage = {
  version: string;
  integrity: string;
  license?: string;
  dev?: true;
  optional?: true;
};

/** Returns the packages by their directory, such as `node_modules/zod`. */
export function lockedPackages(): Map<string, LockedPackage> {
  // The cast is safe because npm writes the file and test/tidy.test.ts checks its hashes.
  const { packages } = JSON.parse(readFileSync(join(ROOT, "package-lock.json"), "utf8")) as {
    packages: Record<string, LockedPackage>;
  };
  return new Map(Object.entries(packages).filter(([dir]) => dir !== ""));
}

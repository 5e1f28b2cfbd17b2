/**
 * The version and commit of this binary, set by scripts/build.ts. When running from source, the version comes from
 * package.json.
 */
import { readFileSync } from "node:fs";

declare const SHOAL_VERSION: string | undefined;
declare const SHOAL_COMMIT: string | undefined;

function packageVersion(): string {
  const text = readFileSync(new URL("../../../package.json", import.meta.url), "utf8");
  return (JSON.parse(text) as { version: string }).version;
}

export const VERSION = {
  version: typeof SHOAL_VERSION === "string" ? SHOAL_VERSION : packageVersion(),
  commit: typeof SHOAL_COMMIT === "string" ? SHOAL_COMMIT : "source",
};

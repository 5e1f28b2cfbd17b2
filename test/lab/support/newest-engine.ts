/** Provides Debian's newest Docker Engine for tests. It is downloaded once and cached under .tools. */
import { join } from "node:path";
import { LONG_HANG_MS, tryRun } from "../../../scripts/lab/command.ts";
import { labSkipReason } from "./lab.ts";

const ROOT = join(import.meta.dir, "../../..");

/** SHOAL_NEWEST_ENGINE overrides the directory into which scripts/engine.sh installs the engine. */
const DIR = process.env["SHOAL_NEWEST_ENGINE"] ?? join(ROOT, ".tools/engine-newest");

export type NewestEngine = { engine: string; obstacle?: string };

/**
 * Returns the engine's directory, and the reason if it is unavailable. Call it before declaring tests, for their skip
 * reason. With an `obstacle`, nothing is downloaded.
 */
export async function newestEngine(obstacle?: string): Promise<NewestEngine> {
  const needed = obstacle ?? labSkipReason({ agents: true });
  if (needed !== undefined) return { engine: DIR, obstacle: needed };
  const made = await tryRun([join(ROOT, "scripts/engine.sh"), DIR], { timeoutMs: LONG_HANG_MS });
  if (made.code === 0) return { engine: DIR };
  const [why = ""] = made.stderr.trim().split("\n").slice(-1);
  return { engine: DIR, obstacle: `no newer Docker Engine to be had: ${why}` };
}

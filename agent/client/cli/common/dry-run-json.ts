import type { Command } from "commander";

/** A `preAction` hook for commands whose only data is their plan. */
export function requireDryRunForJson(command: Command): void {
  const { json, dryRun } = command.opts<{ json?: boolean; dryRun?: boolean }>();
  if (json && !dryRun) command.error("error: option '--json' requires option '--dry-run'");
}

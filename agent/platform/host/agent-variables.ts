/** Reads the agent's settings from its environment, which systemd fills from agent.env. */
import { existsSync, readFileSync } from "node:fs";
import type { Option } from "commander";
import { reasonOf } from "../../../core/errors.ts";
import { decodeLoosely } from "./text-file.ts";

type Env = Record<string, string | undefined>;
type Setting = Pick<Option, "envVar" | "argChoices" | "flags">;

const SETTINGS_FILE = "/etc/shoal/agent.env";
/** The variables of the client, which an agent inherits if it is started from a shell. */
const CLIENT_VARIABLES = ["SHOAL_BUILDER"];

/**
 * Rewrites the variables of the settings in `env`, before the flags are parsed. It removes comments after a value,
 * which systemd keeps, and unsets empty variables.
 */
export function normalizeVariables(settings: readonly Setting[], env: Env): void {
  for (const { envVar = "", argChoices, flags } of settings) {
    const written = env[envVar];
    if (written === undefined) continue;
    const isPath = flags.endsWith("<file>");
    if (isPath && existsSync(written)) continue;
    // systemd also drops the space between a closing quote and a comment.
    const value = written.replace(isPath ? /(?:^|\s)#.*|#\s.*/ : /#.*/, "").trim();
    // With an empty path only the TLS listener fails, but without one the agent would not start.
    const isRequired = flags.startsWith("--tls") && env["SHOAL_API_LISTEN"] !== undefined;
    if (value === "" && !isRequired) delete env[envVar];
    else env[envVar] = argChoices ? value.toLowerCase() : value;
  }
}

/** Returns a warning for each setting that has no effect. None is an error, because earlier versions start with it. */
export function ignoredVariables(
  settings: readonly Setting[],
  env: Env,
  path = SETTINGS_FILE,
): string[] {
  const names = settings.flatMap(({ envVar }) => envVar ?? []);
  const warnings = Object.keys(env)
    .filter((name) => /^shoal_/i.test(name) && ![...names, ...CLIENT_VARIABLES].includes(name))
    .map(
      (name) =>
        `Ignored the variable ${name}, which is not a setting of the agent: use one of ${names.join(", ")}`,
    );
  let text: string;
  try {
    text = decodeLoosely(readFileSync(path)) ?? "";
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return warnings;
    return [...warnings, `Cannot check the settings in ${path}: ${reasonOf(error)}`];
  }
  const missing = [
    ...text.matchAll(/^[ \t]*(?:export[ \t]+)?(SHOAL_\w+)[ \t]*[=:][ \t]*["']?[^\s"'#]/gm),
  ]
    .map(([, name = ""]) => name)
    .filter((name) => env[name] === undefined);
  if (missing.length === 0) return warnings;
  return [
    ...warnings,
    `Ignored ${missing.join(", ")} in ${path}, which did not reach the agent's environment: write NAME=value without "export", save the file as UTF-8 without a byte order mark, and restart the agent`,
  ];
}

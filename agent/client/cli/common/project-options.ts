/** The command-line options that select a Compose project. */
import type { Command } from "commander";
import { withEndpoint } from "./endpoint-options.ts";

export const collect = (value: string, earlier: string[] = []) => [...earlier, value];

export function withProject(command: Command): Command {
  const short = command.options.some((it) => it.short === "-f") ? "" : "-f, ";
  return withEndpoint(command)
    .option(
      `${short}--file <path>`,
      "Compose file, or - for standard input; can be repeated (default: compose.yaml and its override file)",
      collect,
    )
    .option(
      "-p, --project-name <name>",
      'Name of the stack (default: "name" in the file, else the name of the project directory)',
    )
    .option(
      "--project-directory <dir>",
      "Base directory of relative paths (default: the directory of the first Compose file)",
    )
    .option(
      "--env-file <path>",
      "File with variables for interpolation; can be repeated (default: .env in the project directory)",
      collect,
    );
}

/** The command-line options that select a Compose project. */
import { Command } from "commander";
import { withEndpoint } from "./endpoint-options.ts";

export const collect = (value: string, earlier: string[] = []) => [...earlier, value];

export function withProject(command: Command): Command {
  return withProjectOptions(withEndpoint(command));
}

/** Also accepts the options before the command's name, where Docker Compose has them. */
export function acceptProjectFirst(program: Command): void {
  const { options } = withProjectOptions(new Command());
  for (const option of options) program.addOption(option.hideHelp());
  program.hook("preAction", (_program, command) => {
    const isOfProject = command.options.some(({ long }) => long === "--project-directory");
    for (const option of options) {
      const name = option.attributeName();
      const value: unknown = program.getOptionValue(name);
      if (value === undefined) continue;
      if (!isOfProject || command.getOptionValue(name) !== undefined)
        program.error(
          `Cannot use ${option.long} before "${command.name()}": see its options with --help`,
        );
      command.setOptionValue(name, value);
    }
  });
}

function withProjectOptions(command: Command): Command {
  const short = command.options.some((it) => it.short === "-f") ? "" : "-f, ";
  return command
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

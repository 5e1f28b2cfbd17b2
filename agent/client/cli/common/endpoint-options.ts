/**
 * The command-line options that select an API endpoint. The API client is imported only when a command runs, because
 * the agent process does not need it.
 */
import { type Command, Option } from "commander";
import type { ApiClient } from "../../api-client.ts";
import type { EndpointFlags } from "../../endpoint.ts";
import type { ProjectFlags } from "../../project/names.ts";
import { DEFAULT_SOCKET } from "../../../platform/host/default-paths.ts";
import { orExit } from "./or-exit.ts";

const HOST = [
  "-H, --host <address>",
  "API endpoint: unix://, tcp:// or ssh:// (default: DOCKER_HOST, else the Docker context)",
] as const;
const CONTEXT_HELP = "Docker context (default: DOCKER_CONTEXT, else the current context)";

/** Accepts `-H` and `-c` before the command name (`shoal -H ... COMMAND`), as the Docker CLI does. */
export function addGlobalEndpointOptions(program: Command): void {
  // Parse global options only before the command name, because some subcommands define their own --host or -c.
  program.enablePositionalOptions();
  program.option(...HOST).option("-c, --context <name>", CONTEXT_HELP);
  program.hook("preAction", (_program, command) => {
    const { host, context } = program.opts<EndpointFlags>();
    if (host === undefined && context === undefined) return;
    if (command.name() === "help" || command.options.some(({ long }) => long === "--context"))
      return;
    const option = host === undefined ? "--context" : "--host";
    program.error(`"shoal ${command.name()}" acts only on this host: remove ${option}`);
  });
}

/**
 * Adds --version to every subcommand. Global options are parsed only before the command name, so `shoal COMMAND
 * --version` would otherwise be rejected.
 */
export function acceptVersionEverywhere(program: Command, parent = program): void {
  for (const command of parent.commands) {
    command.addOption(new Option("-V, --version").hideHelp());
    command.on("option:version", () => program.parseOptions(["--version"]));
    acceptVersionEverywhere(program, command);
  }
}

export function withEndpoint(command: Command): Command {
  return command
    .option(...HOST)
    .option("--context <name>", CONTEXT_HELP)
    .option(
      "--socket <path>",
      `Path of shoal's API socket, such as ${DEFAULT_SOCKET}; takes precedence over --host, --context and the DOCKER_* variables`,
    );
}

/** Creates an API client for the endpoint that the command's options select, and passes it to `run`. */
export function runWithClient(
  command: Command,
  effect: "reads" | "changes",
  run: (api: ApiClient) => Promise<void>,
): Promise<void> {
  return orExit(async () => {
    const { connect } = await import("./connect.ts");
    const isAboutNode = command.name() === "status";
    await run(await connect(command.optsWithGlobals<EndpointFlags>(), effect, { isAboutNode }));
  });
}

/**
 * Returns a command's action, which calls the function that `load` imports with an API client, then the command's
 * arguments in their order, then its options. An argument that names a service or task gets its full name.
 */
export function clientAction<Args extends unknown[]>(
  effect: "reads" | "changes",
  load: () => Promise<(api: ApiClient, ...args: Args) => Promise<void>>,
): (this: Command, ...args: Args) => Promise<void> {
  return function (...args) {
    return runWithClient(this, effect, async (api) => {
      for (const [at, argument] of this.registeredArguments.entries()) {
        const [name, ref] = [argument.name(), args[at]];
        if (/^(service|task)\b/.test(name) && typeof ref === "string")
          args[at] = await fullNameOf(api, ref, name.includes("volume"), this.opts());
      }
      await (await load())(api, ...args);
    });
  };
}

/** Accepts a service's name in the Compose file of the current directory. */
export const fullNameOf = async (
  api: ApiClient,
  ref: string,
  mayBeVolume = false,
  flags: ProjectFlags = {},
) => (await import("../../project/names.ts")).qualify(api, ref, mayBeVolume, flags);

/** Runs the action of a command that acts only on this host, and fails if another endpoint is selected. */
export function runLocally(
  command: Command,
  run: (socket: string) => Promise<void>,
): Promise<void> {
  return orExit(async () => {
    const { localSocket } = await import("./connect.ts");
    await run(localSocket(command.name(), command.optsWithGlobals<EndpointFlags>()));
  });
}

/** Entry point of the binary. `shoal agent` runs the node; the other commands are API clients. */
import "./platform/host/startup-jit.ts";
import { Command, Option } from "commander";
import { BACKEND_NAMES } from "../net/mesh/backends/backend.ts";
import type { AgentOptions } from "./agent.ts";
import {
  acceptVersionEverywhere,
  addGlobalEndpointOptions,
} from "./client/cli/common/endpoint-options.ts";
import { refuseHostCommandsOutsideLinux } from "./client/cli/host-commands.ts";
import { exitOnOutputError } from "./client/cli/common/print.ts";
import { withSlashes } from "./client/client-os.ts";
import { DEFAULT_DATA_DIR, DEFAULT_ENGINE, DEFAULT_SOCKET } from "./platform/host/default-paths.ts";
import { ignoredVariables, normalizeVariables } from "./platform/host/agent-variables.ts";
import { forbidCoreDumps } from "./platform/host/core-dumps.ts";
import { startDnsEarly } from "./node/local/dns-thread.ts";
import { spawnWorker } from "./spawn-workers.ts";
import { VERSION } from "./platform/host/version.ts";

const version = `${VERSION.version} (${VERSION.commit})`;
export const program = new Command("shoal")
  .description(
    "Run Docker hosts as one cluster: a Swarm-compatible manager or worker for an unmodified Docker Engine",
  )
  .version(version);

program
  .command("version")
  .description("show the version")
  .option(
    "--json",
    "print the version as JSON, with its feature level (the number that determines which versions can share a cluster)",
  )
  .action(async ({ json }: { json?: boolean }) => {
    if (json !== true) {
      process.stdout.write(`${version}\n`);
      return;
    }
    const { ownVersion } = await import("./node/upgrade/binary.ts");
    process.stdout.write(`${JSON.stringify(ownVersion())}\n`);
  });

const agent: Command = program
  .command("agent")
  .description("run the node agent on this host")
  .option("--data-dir <dir>", "directory for this node's state", DEFAULT_DATA_DIR)
  .option(
    "--socket <path>",
    "path of the Unix socket on which the agent serves the Docker API",
    DEFAULT_SOCKET,
  )
  .option("--engine <path>", "socket of the local Docker Engine", DEFAULT_ENGINE)
  .addOption(
    new Option("--log-level <level>", "minimum level to log")
      .choices(["trace", "debug", "info", "warn", "error", "fatal", "silent"])
      .default("info")
      .env("SHOAL_LOG_LEVEL"),
  )
  .addOption(
    new Option(
      "--advertise-addr <address>",
      "this host's advertised address; use it with --cluster-peers, or after the address has changed",
    ).env("SHOAL_ADVERTISE_ADDR"),
  )
  .addOption(
    new Option("--mesh-backend <name>", "kernel backend for load balancing and packet filtering")
      .choices(["auto", ...BACKEND_NAMES])
      .default("auto")
      .env("SHOAL_MESH_BACKEND"),
  )
  .addOption(
    new Option(
      "--api-listen <tcp://address:port>",
      "also serve the API over mutual TLS; requires --tlscacert, --tlscert and --tlskey",
    ).env("SHOAL_API_LISTEN"),
  )
  .addOption(
    new Option("--tlscacert <file>", "CA certificate that API clients are verified against").env(
      "SHOAL_TLSCACERT",
    ),
  )
  .addOption(new Option("--tlscert <file>", "server certificate of the API").env("SHOAL_TLSCERT"))
  .addOption(
    new Option("--tlskey <file>", "private key of the API's server certificate").env(
      "SHOAL_TLSKEY",
    ),
  )
  .addOption(
    new Option(
      "--cluster-peers <hosts>",
      "bootstrap a cluster automatically: its managers, comma-separated and in the same order on every host; the first initializes the cluster",
    ).env("SHOAL_CLUSTER_PEERS"),
  )
  .addOption(
    new Option(
      "--cluster-secret-file <file>",
      "file with the bootstrap secret that all hosts share",
    ).env("SHOAL_CLUSTER_SECRET_FILE"),
  )
  .addOption(
    new Option(
      "--cluster-role <role>",
      "role to join with; auto means manager if this host is in --cluster-peers, otherwise worker",
    )
      .choices(["auto", "manager", "worker"])
      .default("auto")
      .env("SHOAL_CLUSTER_ROLE"),
  )
  .action(async (flags: AgentOptions) => {
    forbidCoreDumps();
    startDnsEarly(flags.dataDir, spawnWorker);
    const { runAgent } = await import("./agent.ts");
    await runAgent(flags, ignoredVariables(agent.options, process.env));
  });
program.hook("preSubcommand", (_program, command) => {
  if (command === agent) normalizeVariables(agent.options, process.env);
});

addGlobalEndpointOptions(program);
refuseHostCommandsOutsideLinux(program);
// The agent would keep the definitions of the client commands in memory for as long as it runs.
if (process.argv[2] !== "agent") {
  const { addClientCommands } = await import("./client/cli/commands.ts");
  addClientCommands(program, spawnWorker);
}
acceptVersionEverywhere(program);

// Parse the arguments only when run as the main module. The documentation generator and the compatibility test import
// this file just to inspect the commands. In the Windows binary, import.meta.main is false, because Bun compares
// paths with different separators.
if (import.meta.main || withSlashes(import.meta.path) === Bun.main) {
  // The long-running processes do not use standard output, and opening it would cost them memory.
  program.hook("preAction", (_program, command) => {
    if (!["agent", "keep-socket", "standby"].includes(command.name()))
      process.stdout.on("error", exitOnOutputError);
  });
  await program.parseAsync();
}

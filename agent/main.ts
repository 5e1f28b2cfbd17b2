/** The binary's entry: `shoal agent` runs the node, the other verbs are clients of the API. */
import { Command, Option } from "commander";
import { BACKEND_NAMES } from "../net/mesh/backends/backend.ts";
import type { AgentOptions } from "./agent.ts";
import { addClientCommands } from "./client/cli/commands.ts";
import { DEFAULT_DATA_DIR, DEFAULT_ENGINE, DEFAULT_SOCKET } from "./host/default-paths.ts";
import { forbidCoreDumps } from "./host/core-dumps.ts";
import { startDnsEarly } from "./node/local/dns-thread.ts";
import { spawnWorker } from "./spawn-workers.ts";
import { VERSION } from "./host/version.ts";

const version = `${VERSION.version} (${VERSION.commit})`;
export const program = new Command("shoal")
  .description("Docker hosts as one cluster: a manager or worker beside a stock Docker Engine")
  .version(version);

program
  .command("version")
  .description("what --version says")
  .option("--json", "with the feature level, as JSON")
  .action(async ({ json }: { json?: boolean }) => {
    if (json !== true) {
      process.stdout.write(`${version}\n`);
      return;
    }
    const { ownVersion } = await import("./upgrade/binary.ts");
    process.stdout.write(`${JSON.stringify(ownVersion())}\n`);
  });

program
  .command("agent")
  .description("run this host's node")
  .option("--data-dir <dir>", "state of this node", DEFAULT_DATA_DIR)
  .option("--socket <path>", "where the docker CLI talks to shoal", DEFAULT_SOCKET)
  .option("--engine <path>", "socket of the local Docker Engine", DEFAULT_ENGINE)
  .addOption(
    new Option("--log-level <level>", "the least that is logged")
      .choices(["trace", "debug", "info", "warn", "error", "fatal", "silent"])
      .default("info")
      .env("SHOAL_LOG_LEVEL"),
  )
  .addOption(
    new Option(
      "--advertise-addr <address>",
      "this host's address: for --cluster-peers, or when it has changed since it joined",
    ).env("SHOAL_ADVERTISE_ADDR"),
  )
  .addOption(
    new Option("--mesh-backend <name>", "what balances and filters in this host's kernel")
      .choices(["auto", ...BACKEND_NAMES])
      .default("auto")
      .env("SHOAL_MESH_BACKEND"),
  )
  .addOption(
    new Option(
      "--api-listen <tcp://address:port>",
      "serve the API to other machines too, by mutual TLS with the next three",
    ).env("SHOAL_API_LISTEN"),
  )
  .addOption(
    new Option("--tlscacert <file>", "the CA of those who may use the API").env("SHOAL_TLSCACERT"),
  )
  .addOption(new Option("--tlscert <file>", "the API's certificate").env("SHOAL_TLSCERT"))
  .addOption(new Option("--tlskey <file>", "and its key").env("SHOAL_TLSKEY"))
  .addOption(
    new Option(
      "--cluster-peers <hosts>",
      "form a cluster without an init: its managers, the founder first, the same list on every host",
    ).env("SHOAL_CLUSTER_PEERS"),
  )
  .addOption(
    new Option("--cluster-secret-file <file>", "what all hosts of it share").env(
      "SHOAL_CLUSTER_SECRET_FILE",
    ),
  )
  .addOption(
    new Option("--cluster-role <role>", "auto: manager when this host is one of the peers")
      .choices(["auto", "manager", "worker"])
      .default("auto")
      .env("SHOAL_CLUSTER_ROLE"),
  )
  .action(async (flags: AgentOptions) => {
    forbidCoreDumps();
    startDnsEarly(flags.dataDir, spawnWorker);
    const { runAgent } = await import("./agent.ts");
    await runAgent(flags);
  });

addClientCommands(program, spawnWorker);

// The reference pages and the compatibility test import the command tree without running it.
if (import.meta.main) await program.parseAsync();

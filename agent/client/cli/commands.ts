/**
 * Defines the client commands (status, why, stack, backup and so on). A command's implementation is imported only when
 * the command runs.
 */
import { type Command, Option } from "commander";
import { ACCESSES, roleName } from "../../specs/access.ts";
import { takeTrailingArgument } from "./common/trailing-argument.ts";
import type { KeeperFlags } from "../../api/socket/keeper.ts";
import type { SpawnWorker } from "../../platform/host/worker-client.ts";
import {
  DEFAULT_DATA_DIR,
  DEFAULT_ENGINE,
  DEFAULT_SOCKET,
} from "../../platform/host/default-paths.ts";
import {
  runLocally,
  clientAction,
  runWithClient,
  withEndpoint,
} from "./common/endpoint-options.ts";
import {
  addClusterBackupCommands,
  addVolumeBackupCommands,
  withRepositoryKeys,
} from "./volumes/backup-commands.ts";
import { addAlertCommands } from "./monitoring/alert-commands.ts";
import { addCompletionCommands } from "./completion-commands.ts";
import { requireDryRunForJson } from "./common/dry-run-json.ts";
import { addDeployCommand } from "./deploy/deploy-command.ts";
import { withProject } from "./common/project-options.ts";
import { orExit } from "./common/or-exit.ts";
import { addMaintenanceCommands } from "./maintenance/maintenance-commands.ts";
import { addImageCommands } from "./images/image-commands.ts";
import { addImportCommands } from "./import/import-commands.ts";
import { addOperationCommands } from "./cluster/operation-commands.ts";
import { addClusterCreateCommand } from "./cluster/provision-commands.ts";
import { addRevocationCommands } from "./cluster/revocation-commands.ts";
import { addVolumeMoveCommand } from "./volumes/volume-move-commands.ts";
import { addPoolCommands } from "./volumes/pool-commands.ts";
import { addSlotCommands } from "./volumes/slot-commands.ts";
import { addVolumeInventoryCommands } from "./volumes/volume-inventory-commands.ts";
import { addSystemdCommands } from "./cluster/systemd.ts";
import { usage } from "./topics.ts";
import type { ApiCertificateFlags } from "./cluster/credentials.ts";
import type { RestoreFlags } from "./cluster/restore-state.ts";
import type { UiFlags } from "./monitoring/ui.ts";
import type { UpgradeFlags } from "./cluster/upgrade.ts";
import type { WipeFlags } from "./cluster/wipe.ts";
import { addProjectCommands } from "./project/project-commands.ts";
import { addStackCommands } from "./deploy/stack-commands.ts";
import { addIngressCommands } from "./ingress/ingress-commands.ts";

export function addClientCommands(program: Command, spawn: SpawnWorker): void {
  program
    .helpCommand(false)
    .command("help")
    .description("Show a manual page or the options of a command")
    .argument("[topic or command...]")
    .action((words: string[]) =>
      orExit(async () => {
        const { printHelp } = await import("./help.ts");
        printHelp(program, words);
      }),
    );
  program.helpInformation = usage;

  addClusterCreateCommand(program);
  addDeployCommand(program);
  addProjectCommands(program);
  addInspectionCommands(program);
  addAlertCommands(program);
  addSocketAndNetworkCommands(program);
  addAdministrationCommands(program);
  addStackCommands(program);
  addSlotCommands(program);
  const volume = program.command("volume");
  volume.description("List, move, back up and restore the volumes of all nodes");
  addVolumeInventoryCommands(volume);
  addMaintenanceCommands(program);
  addVolumeMoveCommand(volume);
  addVolumeBackupCommands(volume);
  addPoolCommands(program);
  addClusterBackupCommands(program);
  addImageCommands(program);
  addIngressCommands(program);
  addImportCommands(program);
  addOperationCommands(program);
  addRevocationCommands(program);
  addCompletionCommands(program);
  addWipeCommand(program, spawn);
}

function addInspectionCommands(program: Command): void {
  withEndpoint(program.command("status"))
    .description("Show the status of this node and its cluster as JSON")
    .option("--json", "Print JSON, which is the default")
    .addOption(new Option("--pretty", "Print a readable summary instead").conflicts("json"))
    .action(
      clientAction("reads", async () => (await import("./monitoring/status.ts")).printStatus),
    );

  withProject(program.command("why"))
    .description("Explain why a service or task is not running, with its recent failures")
    .argument("<service or task>", "Name, ID or ID prefix")
    .option("--exit-code", "Exit with 3 if the service or task is not healthy")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./monitoring/why.ts")).printWhy));

  withEndpoint(program.command("ui"))
    .description(
      "Open the web console on this machine, to see alerts and logs, open shells, and manage services and nodes",
    )
    .option("--read-only", "Disable all actions in the console that change the cluster")
    .option("--port <number>", "Port on 127.0.0.1; 0 selects a free port", "0")
    .action((_flags: UiFlags, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { runConsole } = await import("./monitoring/ui.ts");
        await runConsole(api, command.optsWithGlobals<UiFlags>());
      }),
    );

  withEndpoint(program.command("events"))
    .description(
      "Show the cluster's event log: spec changes, task failures, node and leader changes",
    )
    .argument("[service or name]", "Show only events of this service, node, stack or other object")
    .option(
      "--since <time>",
      "Show events since this time: a time of day (14:00), a date, or a duration before now (90m)",
      "24h",
    )
    .option("--until <time>", "Show events until this time, in the same format as --since")
    .option(
      "--at <time>",
      "Show the state of services and nodes at this past time, and what has changed since then",
    )
    .addOption(new Option("-f, --follow", "Keep printing new events").conflicts(["until", "at"]))
    .option("--json", "Print JSON; with --follow, one event per line")
    .action(
      clientAction("reads", async () => (await import("./monitoring/events.ts")).printEvents),
    );

  withEndpoint(program.command("top"))
    .description("Show a live view of the cluster in the terminal, with alerts, logs and shells")
    .action(clientAction("changes", async () => (await import("./monitoring/top.ts")).runTop));

  withEndpoint(program.command("forward"))
    .description("Forward a local port to a task on any node")
    .argument("<task>", "Task name, such as web.2")
    .argument("<port:port>", "Local port and task port, such as 8080:80")
    .action(
      clientAction("reads", async () => (await import("./monitoring/forward.ts")).forwardPort),
    );
}

function addSocketAndNetworkCommands(program: Command): void {
  program
    .command("host-socket")
    .description(
      "Serve the cluster API on the default Docker socket, so that the docker CLI reaches shoal without -H",
    )
    .option(
      "--release",
      "Undo the takeover: let the Docker Engine serve the default Docker socket again",
    )
    .option("--engine <path>", "Path of the Docker Engine's socket", DEFAULT_ENGINE)
    .option("--socket <path>", "Path of shoal's API socket", DEFAULT_SOCKET)
    .action((flags: { release?: boolean; engine: string; socket: string }) =>
      orExit(async () => {
        const { giveHostSocketBack, takeHostSocket } = await import(
          "../../api/socket/take-host-socket.ts"
        );
        await (flags.release ? giveHostSocketBack : takeHostSocket)(flags.engine, flags.socket);
      }),
    );
  program
    .command("keep-socket", { hidden: true })
    .requiredOption("--file <device:inode>")
    .requiredOption("--agent <path>")
    .option("--engine <path>")
    .option("--host <path>")
    .option("--before <device:inode>")
    .action(async (flags: KeeperFlags) => {
      const { keepSocket } = await import("../../api/socket/keeper.ts");
      await keepSocket(flags);
    });
  program
    .command("end-command <engine> <path> <state>", { hidden: true })
    .action(async (engine: string, path: string, state: string) => {
      const { endCommand } = await import("../../api/proxy/end-command.ts");
      await endCommand(engine, path, state);
    });
  addSystemdCommands(program);

  const net = program.command("net").description("Diagnose the cluster network");
  net
    .command("ask", { hidden: true })
    .argument("<server>")
    .argument("<name>")
    .argument("<timeout in ms>")
    .action(async (server: string, name: string, timeoutMs: string) => {
      const { printDnsQuery } = await import("./monitoring/net.ts");
      await printDnsQuery(server, name, Number(timeoutMs));
    });
  withEndpoint(net.command("doctor"))
    .description("Check the network on every node and suggest fixes; exits with 1 on errors")
    .option("--node <node>", "Check only this node (name, ID or ID prefix)")
    .option("--json", "Print the report as JSON")
    .action(clientAction("reads", async () => (await import("./monitoring/net.ts")).runDoctor));
}

function addAdministrationCommands(program: Command): void {
  withEndpoint(program.command("upgrade"))
    .description(
      "Upgrade shoal on the cluster's hosts in a rolling update; run this command on a manager",
    )
    .requiredOption("--to <file>", "Path of the new shoal binary")
    .option("--only <host...>", "Upgrade only these hosts (names or IDs)")
    .option(
      "--dry-run",
      "Print the order in which the hosts would be upgraded, without changing anything",
    )
    .option("--json", "With --dry-run, print the plan as JSON")
    .hook("preAction", requireDryRunForJson)
    .action((flags: UpgradeFlags, command: Command) =>
      runWithClient(command, flags.dryRun === true ? "reads" : "changes", async (api) => {
        const { upgradeCluster } = await import("./cluster/upgrade.ts");
        await upgradeCluster(api, flags);
      }),
    );

  const vault = program
    .command("vault")
    .description("Manage the key that encrypts secrets at rest");
  withEndpoint(vault.command("rotate"))
    .description("Rotate the key that encrypts secrets; run it on a manager")
    .option("--detach", "Return at once instead of waiting for the key rotation to finish")
    .action(clientAction("changes", async () => (await import("./cluster/vault.ts")).rotateVault));

  program
    .command("api-certs")
    .description("Create TLS certificates for remote API access (shoal agent --api-listen)")
    .argument("[dir]", "Directory of the CA, which is created if missing; keep it private")
    .option("--host <name...>", "Create a server certificate for these host names and IP addresses")
    .option("--client <name>", "Create a client certificate for this user")
    .addOption(
      new Option("--role <role>", "Role of the user (default: admin); see shoal help security")
        .choices(ACCESSES.map(roleName))
        .conflicts("access"),
    )
    .addOption(
      new Option(
        "--access <level>",
        "Older form of --role; the levels correspond to viewer, operator, deployer and admin",
      ).choices(ACCESSES),
    )
    .option(
      "--stack <name...>",
      "Limit the user's access to these stacks (cannot be combined with the admin role)",
    )
    .option("--days <number>", "Validity of the certificates in days", "365")
    .option("--json", "Print the directories, serial numbers and expiry times as JSON")
    .action((given: string | undefined, flags: ApiCertificateFlags) =>
      orExit(async () => {
        const lists = [flags.stack ?? [], flags.host ?? []];
        const dir = takeTrailingArgument(given, lists.find((list) => list.length > 1) ?? [], "dir");
        const { makeApiCertificates } = await import("./cluster/credentials.ts");
        await makeApiCertificates(dir, flags);
      }),
    );

  withEndpoint(program.command("backup"))
    .description("Back up the cluster state to one file; run it on a manager")
    .option(
      "--output <file>",
      "Output file, or - for standard output (default: named after the cluster and time)",
    )
    .option(
      "--passphrase-file <file>",
      "Encrypt the backup, using the first line of this file as the passphrase (default: the unlock key, if autolock is on)",
    )
    .action(clientAction("reads", async () => (await import("./cluster/save-state.ts")).runBackup));

  const restore = withEndpoint(program.command("restore"))
    .description("Restore a backup on a node that is not in a cluster, making it the only manager")
    .argument("[file]", 'File written by "shoal backup", or - for standard input')
    .option(
      "--passphrase-file <file>",
      "File with the backup's passphrase, or with the unlock key if autolock was on",
    )
    .option(
      "--advertise-addr <address>",
      'Address advertised to other nodes, as in "docker swarm init"',
    )
    .option("--listen-addr <address>", 'Listen address, as in "docker swarm init"')
    .option(
      "--data-path-addr <address>",
      'Address for overlay network traffic, as in "docker swarm init"',
    )
    .option("--availability <kind>", "Availability of this node: active, pause or drain", "active")
    .option(
      "--repository <repository>",
      'Instead of a file: the restic repository of "shoal cluster-backup"',
    )
    .option("--snapshot <id>", "Snapshot in the repository (default: the latest)")
    .option(
      "--recover",
      'The former hosts are lost: remove their nodes, and start no service until "shoal cluster recover"',
    );
  withRepositoryKeys(restore).action(
    (file: string | undefined, flags: RestoreFlags, command: Command) =>
      runLocally(command, async (socket) => {
        const { runRestore } = await import("./cluster/restore-state.ts");
        const { createClusterApi } = await import("../api-client.ts");
        await runRestore(createClusterApi({ type: "unix", path: socket }), { file, socket }, flags);
      }),
  );
}

/** Adds the hidden command that `scripts/install.sh --uninstall` runs. */
function addWipeCommand(program: Command, spawn: SpawnWorker): void {
  program
    .command("wipe", { hidden: true })
    .description(
      "Clean up a host that has left a cluster: remove its leftover containers, networks and firewall rules",
    )
    .option("--data-dir <dir>", "The agent's data directory", DEFAULT_DATA_DIR)
    .option("--socket <path>", `The agent's socket (default: ${DEFAULT_SOCKET})`)
    .option("--engine <path>", "Path of the Docker Engine's socket", DEFAULT_ENGINE)
    .option("--force", "Wipe the host even if it is in a cluster; deletes its containers and state")
    .action((flags: Omit<WipeFlags, "socket">, command: Command) =>
      runLocally(command, async (socket) => {
        const { wipeHost } = await import("./cluster/wipe.ts");
        await wipeHost({ ...flags, socket }, spawn);
      }),
    );
}

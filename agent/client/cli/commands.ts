/** The client verbs of the binary: status, why, net doctor, vault, backup, …; each is loaded when used. */
import { type Command, Option } from "commander";
import { ACCESSES, type Access } from "../../specs/access.ts";
import { lastWord } from "./trailing-argument.ts";
import type { KeeperFlags } from "../../socket/keeper.ts";
import type { SpawnWorker } from "../../host/worker-client.ts";
import { DEFAULT_DATA_DIR, DEFAULT_ENGINE, DEFAULT_SOCKET } from "../../host/default-paths.ts";
import {
  acceptVersionEverywhere,
  addGlobalEndpointOptions,
  runLocally,
  runWithClient,
  withEndpoint,
} from "./endpoint-options.ts";
import { orExit } from "./or-exit.ts";
import { TOPICS } from "./topics.ts";
import type { FileFlags, RollbackFlags, WaitFlags } from "./stack.ts";
import type { EventFlags } from "./events.ts";
import type { RestoreFlags } from "./restore.ts";
import type { UiFlags } from "./ui.ts";
import type { UpgradeFlags } from "./upgrade.ts";
import type { WipeFlags } from "./wipe.ts";

const WITH_REGISTRY_AUTH = [
  "--with-registry-auth",
  "give the nodes the credentials of docker login",
] as const;

/** Adds them to the program. */
export function addClientCommands(program: Command, spawn: SpawnWorker): void {
  addGlobalEndpointOptions(program);
  program
    .helpCommand(false)
    .command("help")
    .description("a page of the manual, or a command's options")
    .argument("[topic or command...]")
    .action((words: string[]) =>
      orExit(async () => {
        const { printHelp } = await import("./help.ts");
        printHelp(program, words);
      }),
    );
  program.addHelpText("after", `\nManual: shoal help <topic>, of ${TOPICS.join(", ")}`);

  withEndpoint(program.command("status"))
    .description("this node and its cluster, as JSON")
    .action((_flags: unknown, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { printStatus } = await import("./status.ts");
        await printStatus(api);
      }),
    );

  withEndpoint(program.command("why"))
    .description("why a service or a task does not run: node by node, and its last failures")
    .argument("<service or task>", "name, id or prefix of an id")
    .action((ref: string, _flags: unknown, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { printWhy } = await import("./why.ts");
        await printWhy(api, ref);
      }),
    );

  withEndpoint(program.command("ui"))
    .description(
      "the cluster in a browser on this machine: what needs a look, logs, shells, buttons",
    )
    .option("--read-only", "only look: for a wall")
    .option("--port <number>", "of 127.0.0.1 (default: any free one)", "0")
    .action((flags: UiFlags, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { runConsole } = await import("./ui.ts");
        await runConsole(api, flags);
      }),
    );

  withEndpoint(program.command("events"))
    .description(
      "what has happened in the cluster: specs that changed, tasks that failed, nodes, leaders",
    )
    .argument("[name]", "of a service, a node, a stack, …: only what is about it")
    .option("--since <time>", "14:00, a date, or a time before now such as 90m", "24h")
    .option("--until <time>", "as --since")
    .option("--at <time>", "what services and nodes were like then, and what has changed since")
    .option("--json", "as JSON")
    .action((name: string | undefined, flags: EventFlags, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { printEvents } = await import("./events.ts");
        await printEvents(api, name, flags);
      }),
    );

  withEndpoint(program.command("top"))
    .description(
      "the cluster in a terminal: what needs a look, with keys to logs, shells and what helps",
    )
    .action((_flags: unknown, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { runTop } = await import("./top.ts");
        await runTop(api);
      }),
    );

  withEndpoint(program.command("forward"))
    .description("a port of this machine that leads to one of a task, on whichever host it runs")
    .argument("<task>", "such as web.2")
    .argument("<port:port>", "here and there, such as 8080:80")
    .action((task: string, ports: string, _flags: unknown, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { forwardPort } = await import("./forward.ts");
        await forwardPort(api, task, ports);
      }),
    );

  program
    .command("host-socket")
    .description("make the engine's socket the cluster's, for who talks to it without DOCKER_HOST")
    .option("--release", "give it back to the engine")
    .option("--engine <path>", "the engine's socket", DEFAULT_ENGINE)
    .option("--socket <path>", "shoal's socket", DEFAULT_SOCKET)
    .action((flags: { release?: boolean; engine: string; socket: string }) =>
      orExit(async () => {
        const { giveHostSocketBack, takeHostSocket } = await import(
          "../../socket/take-host-socket.ts"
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
      const { keepSocket } = await import("../../socket/keeper.ts");
      await keepSocket(flags);
    });

  const net = program.command("net").description("the cluster's network");
  net
    .command("ask", { hidden: true })
    .argument("<server>")
    .argument("<name>")
    .argument("<timeout in ms>")
    .action(async (server: string, name: string, timeoutMs: string) => {
      const { printAsked } = await import("./net.ts");
      await printAsked(server, name, Number(timeoutMs));
    });
  withEndpoint(net.command("doctor"))
    .description("look at the network of every node: what is wrong, and what to do (exit code 1)")
    .option("--node <node>", "one node only: name, id or prefix of an id")
    .option("--json", "the report as JSON")
    .action((flags: { node?: string; json?: boolean }, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { runDoctor } = await import("./net.ts");
        await runDoctor(api, flags);
      }),
    );

  withEndpoint(program.command("upgrade"))
    .description("bring another version of shoal to the hosts, one by one; run it on a manager")
    .requiredOption("--to <file>", "the new program")
    .option("--only <host...>", "names or ids; the others stay as they are")
    .option("--dry-run", "only say what would be done, in which order")
    .action((flags: UpgradeFlags, command: Command) =>
      runWithClient(command, flags.dryRun === true ? "reads" : "changes", async (api) => {
        const { upgradeSite } = await import("./upgrade.ts");
        await upgradeSite(api, flags);
      }),
    );

  const vault = program
    .command("vault")
    .description("the keys by which secrets are sealed at rest");
  withEndpoint(vault.command("rotate"))
    .description("replace the key, and seal everything anew; run it on a manager")
    .option("--detach", "do not wait for the end")
    .action((flags: { detach?: boolean }, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { rotateVault } = await import("./vault.ts");
        await rotateVault(api, flags);
      }),
    );

  program
    .command("api-certs")
    .description("certificates for the API over TLS (shoal agent --api-listen), of a CA of its own")
    .argument("[dir]", "where the CA is, or is made: keep it to yourself")
    .option("--host <name...>", "a server's, with the names and addresses by which clients call it")
    .option("--client <name>", "a user's")
    .addOption(
      new Option("--access <what>", "of that user, from least to most: shoal help security")
        .choices(ACCESSES)
        .default("all"),
    )
    .option(
      "--stack <name...>",
      "with another --access than all: for services of these stacks alone",
    )
    .option("--days <number>", "how long they hold", "365")
    .action(
      (
        given: string | undefined,
        flags: {
          host?: string[];
          client?: string;
          days: string;
          access: Access;
          stack?: string[];
        },
      ) =>
        orExit(async () => {
          const lists = [flags.stack ?? [], flags.host ?? []];
          const dir = lastWord(given, lists.find((list) => list.length > 1) ?? [], "dir");
          const { makeApiCertificates } = await import("./api-certs.ts");
          await makeApiCertificates(dir, flags);
        }),
    );

  withEndpoint(program.command("backup"))
    .description("write the whole cluster into one file; run it on a manager")
    .option(
      "--output <file>",
      "where to; - is standard output (default: named by cluster and time)",
    )
    .option(
      "--passphrase-file <file>",
      "encrypt it; the first line of the file is the passphrase (default: of a locked cluster, its unlock key)",
    )
    .action((flags: { output?: string; passphraseFile?: string }, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { runBackup } = await import("./backup.ts");
        await runBackup(api, flags);
      }),
    );

  withEndpoint(program.command("restore"))
    .description("make this node, which is in no cluster, the only manager of a backup's cluster")
    .argument("<file>", "what shoal backup wrote; - is standard input")
    .option(
      "--passphrase-file <file>",
      "of an encrypted backup; of a locked cluster: its unlock key",
    )
    .option("--advertise-addr <address>", "as of docker swarm init")
    .option("--listen-addr <address>", "as of docker swarm init")
    .option("--data-path-addr <address>", "as of docker swarm init")
    .option("--availability <kind>", "active, pause, drain", "active")
    .action((file: string, flags: RestoreFlags, command: Command) =>
      runLocally(command, async (socket) => {
        const { runRestore } = await import("./restore.ts");
        const { createClusterApi } = await import("../api-client.ts");
        await runRestore(createClusterApi({ type: "unix", path: socket }), file, flags);
      }),
    );

  addStackCommands(program);
  addSlotCommands(program);
  addWipeCommand(program, spawn);
  acceptVersionEverywhere(program);
}

/** Of scripts/install.sh --uninstall. */
function addWipeCommand(program: Command, spawn: SpawnWorker): void {
  program
    .command("wipe", { hidden: true })
    .description("remove from this host what a node left that is in no cluster any more")
    .option("--data-dir <dir>", "as of shoal agent", DEFAULT_DATA_DIR)
    .option("--socket <path>", `as of shoal agent (default: ${DEFAULT_SOCKET})`)
    .option("--engine <path>", "as of shoal agent", DEFAULT_ENGINE)
    .option("--force", "also of a node that is in a cluster: its containers and state are gone")
    .action((flags: Omit<WipeFlags, "socket">, command: Command) =>
      runLocally(command, async (socket) => {
        const { wipeHost } = await import("./wipe.ts");
        await wipeHost({ ...flags, socket }, spawn);
      }),
    );
}

function addSlotCommands(program: Command): void {
  const slots = program.command("slots").description("the slots of a stateful service");
  withEndpoint(slots.command("ls"))
    .description("where each lives, and its addresses")
    .argument("<service>")
    .action((service: string, _flags: unknown, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { listSlots } = await import("./slots.ts");
        await listSlots(api, service);
      }),
    );
  withEndpoint(slots.command("move"))
    .description("give a slot another home; its volumes are not moved")
    .argument("<service>")
    .argument("<slot>", "its number")
    .option("--node <node>", "name or id (default: the scheduler chooses)")
    .option("--force", "also to a node that cannot take it now: the slot waits there")
    .action(
      (
        service: string,
        slot: string,
        flags: { node?: string; force?: boolean },
        command: Command,
      ) =>
        runWithClient(command, "changes", async (api) => {
          const { moveSlot } = await import("./slots.ts");
          await moveSlot(api, service, slot, flags);
        }),
    );
  withEndpoint(slots.command("forget"))
    .description("forget home and addresses of a slot that the service was scaled below")
    .argument("<service>")
    .argument("<slot>", "its number")
    .action((service: string, slot: string, _flags: unknown, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { forgetSlot } = await import("./slots.ts");
        await forgetSlot(api, service, slot);
      }),
    );
}

function addStackCommands(program: Command): void {
  const stack = program
    .command("stack")
    .description("stacks as objects of the cluster: compose files with plan, revisions, rollback");
  const withFiles = (command: Command) =>
    withEndpoint(command)
      .requiredOption("-c, --compose-file <path...>", "compose files; - is standard input")
      .option("--env-file <path>", "variables of the files (default: .env beside the first one)")
      .option("--no-prune", "leave services that the files lack")
      .addOption(
        new Option("--resolve-image <when>", "ask the registries for the images' digests")
          .choices(["always", "changed", "never"])
          .default("always"),
      )
      .option(...WITH_REGISTRY_AUTH);
  const withWait = (command: Command) =>
    command
      .option("-d, --detach", "do not wait until it runs")
      .option("--timeout <seconds>", "wait so long", "600");

  withFiles(stack.command("plan").description("what a deployment would change; changes nothing"))
    .argument("[name]")
    .option("--json", "as JSON")
    .action((given: string | undefined, flags: FileFlags & { json?: boolean }, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const name = lastWord(given, flags.composeFile, "name");
        const { planDeployment } = await import("./stack.ts");
        await planDeployment(api, name, flags);
      }),
    );
  withWait(withFiles(stack.command("deploy").description("make it so, and wait until it runs")))
    .argument("[name]")
    .option("--token <token>", "of a plan: do what it says, or nothing")
    .action(
      (
        given: string | undefined,
        flags: FileFlags & WaitFlags & { token?: string },
        command: Command,
      ) =>
        runWithClient(command, "changes", async (api) => {
          const name = lastWord(given, flags.composeFile, "name");
          const { deployStack } = await import("./stack.ts");
          await deployStack(api, name, flags);
        }),
    );
  withWait(
    withEndpoint(stack.command("rollback")).description(
      "back to an earlier revision, as a new one",
    ),
  )
    .argument("<name>")
    .option("--revision <number>", "which one (default: the last that differs)")
    .option("--plan", "only say what it would change")
    .option(...WITH_REGISTRY_AUTH)
    .action((name: string, flags: WaitFlags & RollbackFlags, command: Command) =>
      runWithClient(command, flags.plan === true ? "reads" : "changes", async (api) => {
        const { rollBackStack } = await import("./stack.ts");
        await rollBackStack(api, name, flags);
      }),
    );
  withEndpoint(stack.command("ls"))
    .description("all stacks")
    .action((_flags: unknown, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const { listStacks } = await import("./stack.ts");
        await listStacks(api);
      }),
    );
  withEndpoint(stack.command("show"))
    .description("services, states and revisions of a stack")
    .argument("<name>")
    .option("--files", "the compose files as they were given")
    .option("--revision <number>", "whose files")
    .option("--json", "as JSON")
    .action(
      (
        name: string,
        flags: { json?: boolean; files?: boolean; revision?: string },
        command: Command,
      ) =>
        runWithClient(command, "reads", async (api) => {
          const { showStack } = await import("./stack.ts");
          await showStack(api, name, flags);
        }),
    );
  withEndpoint(stack.command("rm"))
    .description("remove a stack and all that is its")
    .argument("<name>")
    .action((name: string, _flags: unknown, command: Command) =>
      runWithClient(command, "changes", async (api) => {
        const { removeStack } = await import("./stack.ts");
        await removeStack(api, name);
      }),
    );
}

/** Defines the commands that act on the deployed project of the current directory, as those of Docker Compose do. */
import { type Command, Option } from "commander";
import { runWithClient } from "../common/endpoint-options.ts";
import { acceptProjectFirst, collect, withProject } from "../common/project-options.ts";
import type { ApiClient } from "../../api-client.ts";
import { runStackChange } from "../deploy/stack-change.ts";
import { withRollback } from "../deploy/stack-commands.ts";
import { withLogOptions } from "../deploy/stack-logs-command.ts";
import type { SubmitFlags } from "../deploy/stack-submit.ts";
import type { RollbackFlags } from "../deploy/stack.ts";
import type { ProjectFlags } from "../../project/names.ts";

/** Like `clientAction`, with the stack's name as the second argument. */
function projectAction<Args extends unknown[]>(
  effect: "reads" | "changes",
  load: () => Promise<(api: ApiClient, stack: string, ...args: Args) => Promise<void>>,
): (this: Command, ...args: Args) => Promise<void> {
  return function (...args) {
    return runWithClient(this, effect, async (api) => {
      const { stackOf } = await import("../../project/names.ts");
      await (await load())(api, stackOf(this.opts<ProjectFlags>()), ...args);
    });
  };
}

const withWait = (command: Command) =>
  withProject(command)
    .option("-d, --detach", "Do not wait for the services")
    .option("--timeout <seconds>", "Maximum time to wait for the services", "600");

const withProcess = (command: Command) =>
  withProject(command)
    .passThroughOptions()
    .argument("<service>")
    .option("-e, --env <variable>", "Set NAME=VALUE, or pass on NAME; can be repeated", collect)
    .option("-T, --no-tty", "Use no terminal, even if standard input and output are one")
    .option("-u, --user <user>", "Run as this user")
    .option("-w, --workdir <directory>", "Run in this directory")
    .addOption(new Option("-i, --interactive").hideHelp())
    .addOption(new Option("-t").hideHelp())
    .addOption(new Option("--no-TTY").hideHelp().implies({ tty: false }));

/** What to run instead of the commands of Docker Compose that have other names here. */
const EQUIVALENTS = new Map([
  ["up", "deploy"],
  ["down", "stack rm STACK"],
  ["stop", "scale SERVICE=0"],
  ["start", "scale SERVICE=1"],
]);

const DETACHING = "the command ends with its client, so deploy a job for longer work";
const OVERRIDING = "it takes that from the deployed service, so change the project and deploy it";
/** What to do instead of the options of Docker Compose that these commands lack. */
const ALTERNATIVES = new Map(
  Object.entries<[options: RegExp, advice: string][]>({
    ps: [[/^--(format|filter|status|no-trunc)$/, "use --json"]],
    logs: [[/^--(until|index)$/, "filter the output of --json"]],
    exec: [
      [/^(-d|--detach)$/, `run sh -c 'COMMAND >/dev/null 2>&1 &'`],
      [/^--privileged$/, OVERRIDING],
    ],
    run: [
      [/^(-d|--detach)$/, DETACHING],
      [/^(-P|--publish|--service-ports|--use-aliases)$/, "a one-off command gets no traffic"],
      [/^(-v|--volume|-l|--label|--name|--build|--pull|--cap-add|--cap-drop)$/, OVERRIDING],
    ],
  }),
);

/** Replaces the parser's message about a command or option of Docker Compose with one that says what to do. */
function explained(text: string, name: string): string {
  const other = EQUIVALENTS.get(name);
  if (other) return `error: unknown command '${name}': use "shoal ${other}"\n`;
  const option = /^error: unknown option '([^'=]+)/.exec(text)?.[1] ?? "";
  const [, advice] = ALTERNATIVES.get(name)?.find(([options]) => options.test(option)) ?? [];
  return advice ? `error: unknown option '${option}': ${advice}\n` : text;
}

export function addProjectCommands(program: Command): void {
  // The options after a service's name are those of its command.
  program.enablePositionalOptions();
  acceptProjectFirst(program);
  program.configureOutput({
    outputError: (text, write) => write(explained(text, program.args[0] ?? "")),
  });
  withProject(program.command("ps"))
    .description("List the project's tasks with their nodes, versions and states, and its URLs")
    .argument("[service...]")
    .option("-a, --all", "Also list the tasks that have ended")
    .option("-q, --quiet", "Print only the IDs of the tasks")
    .addOption(
      new Option("--services", "Print only the names of the services").conflicts(["json", "quiet"]),
    )
    .option("--json", "Print JSON")
    .action(projectAction("reads", async () => (await import("./ps.ts")).listTasks));
  withProject(withLogOptions(program.command("logs")))
    .description("Show the logs of the project's services, merged by time")
    .addOption(new Option("--no-color").hideHelp())
    .argument("[service...]")
    .action(
      projectAction("reads", async () => (await import("../deploy/stack-logs.ts")).printStackLogs),
    );
  withProcess(program.command("exec"))
    .description("Run a command in a running task of a service, on any node")
    .argument("<command...>")
    .option("--index <number>", "Replica to use, from 1 (default: the first that runs)")
    .action(projectAction("changes", async () => (await import("./exec.ts")).execInTask));
  withProcess(program.command("run"))
    .description("Run a one-off command in a new container with a service's image and settings")
    .argument("[command...]", "Replaces the service's command")
    .option("--entrypoint <command>", "Replaces the service's entrypoint")
    .option("--index <number>", "Replica whose volumes the command gets (default: the first)")
    .option("--with-volumes", "Also mount the volumes that a stateful task is using")
    // These are always in effect.
    .addOption(new Option("--rm").hideHelp())
    .addOption(new Option("--no-deps").hideHelp())
    .action(projectAction("changes", async () => (await import("./run.ts")).runOneOff));
  withWait(program.command("restart"))
    .description(
      "Replace the tasks of services in a rolling update, and wait until they are healthy",
    )
    .argument("[service...]", "The default is all services but jobs and those that have exited")
    // To ignore it could kill a database sooner than the user has allowed.
    .addOption(new Option("-t <seconds>").hideHelp())
    .on("option:t", () =>
      program.error(
        'Cannot use -t: a task gets the stop_grace_period of its service. Remove -t, or set that key and run "shoal deploy"',
      ),
    )
    .action(projectAction("changes", async () => (await import("./change.ts")).restartServices));
  withWait(program.command("scale"))
    .description("Set the number of replicas of services, and wait until they are healthy")
    .argument("<service=replicas...>")
    .option("--force", "Add replicas to a stateful service that has one volume name for all")
    .action(projectAction("changes", async () => (await import("./change.ts")).scaleServices));
  withRollback(withProject(program.command("rollback")))
    .description("Roll back the project by redeploying an earlier revision as a new one")
    .action((flags: ProjectFlags & SubmitFlags & RollbackFlags, command: Command) =>
      runStackChange(command, { effect: flags.plan ? "reads" : "changes" }, async (change) => {
        const name = (await import("../../project/names.ts")).stackOf(flags);
        change.result["Name"] = name;
        await (await import("../deploy/stack.ts")).rollBackStack(change, name, flags);
      }),
    );
}

/** Defines the `shoal stack` commands. */
import { type Command, Option } from "commander";
import { takeTrailingArgument } from "../common/trailing-argument.ts";
import { clientAction, runWithClient, withEndpoint } from "../common/endpoint-options.ts";
import { withProject } from "../common/project-options.ts";
import { runStackChange } from "./stack-change.ts";
import type { RollbackFlags } from "./stack.ts";
import { addStackLogsCommand } from "./stack-logs-command.ts";
import type { FileFlags } from "./stack-files.ts";
import type { PromoteFlags } from "./stack-promote.ts";
import type { SubmitFlags } from "./stack-submit.ts";

export const WITH_REGISTRY_AUTH = [
  "--with-registry-auth",
  'Send the registry credentials from "docker login" to the nodes',
] as const;

const SHOW_VALUES = [
  "--show-values",
  "Do not mask the values that look like credentials in the plan",
] as const;

export function withWait(command: Command): Command {
  return command
    .option(...SHOW_VALUES)
    .option("-d, --detach", "Do not wait for the services to converge")
    .option("--timeout <seconds>", "Maximum time to wait for the services", "600")
    .option(
      "--stable <seconds>",
      "How long all tasks must keep running before the deployment succeeds (default: 5, 15 for a project's workers, or the service's longer monitor period)",
    )
    .option("--json", "Print the result as JSON, and the progress on standard error");
}

export const withRollback = (command: Command) =>
  withWait(command)
    .option(
      "--revision <number>",
      "Stack revision to roll back to (default: the most recent earlier one that converged)",
    )
    .option("--plan", "Show the changes without applying them")
    .option("--force", "Roll back even if a service leaves a volume that it uses")
    .option(...WITH_REGISTRY_AUTH);

export function addStackCommands(program: Command): void {
  const stack = program
    .command("stack")
    .description("Manage stacks: deploy Compose files with plans, revisions and rollback");
  const withFiles = (command: Command) =>
    withEndpoint(command)
      .requiredOption("-c, --compose-file <path...>", "Compose files, or - for standard input")
      .option(
        "--env-file <path>",
        "File with variables for interpolation (default: .env next to the first Compose file)",
      )
      .option("--no-prune", "Keep services that are no longer in the Compose files")
      .addOption(
        new Option("--resolve-image <when>", "When to query the registries for image digests")
          .choices(["always", "changed", "never"])
          .default("always"),
      )
      .option(...WITH_REGISTRY_AUTH);

  withFiles(stack.command("plan").description("Show the changes that a deployment would make"))
    .argument("[name]")
    .option(...SHOW_VALUES)
    .option("--json", "Print JSON")
    .action((given: string | undefined, flags: FileFlags & { json?: boolean }, command: Command) =>
      runWithClient(command, "reads", async (api) => {
        const name = takeTrailingArgument(given, flags.composeFile, "name");
        const { planDeployment } = await import("./stack.ts");
        await planDeployment(api, name, flags);
      }),
    );
  withWait(
    withFiles(
      stack.command("deploy").description("Deploy or update a stack and wait for its services"),
    ),
  )
    .argument("[name]")
    .option(
      "--rollback-on-failure",
      "If the deployment fails or times out, restore the last revision that converged",
    )
    .option(
      "--token <token>",
      'Token printed by "shoal stack plan": deploy only if the changes are still exactly those in that plan',
    )
    .action(
      (
        given: string | undefined,
        flags: FileFlags & SubmitFlags & { token?: string },
        command: Command,
      ) =>
        runStackChange(command, { effect: "changes", name: given }, async (change) => {
          const name = takeTrailingArgument(given, flags.composeFile, "name");
          change.result["Name"] = name;
          const { deployStack } = await import("./stack.ts");
          await deployStack(change, name, flags);
        }),
    );
  withRollback(withEndpoint(stack.command("rollback")))
    .description("Roll back a stack by redeploying an earlier revision as a new one")
    .argument("<name>")
    .action((name: string, flags: SubmitFlags & RollbackFlags, command: Command) =>
      runStackChange(
        command,
        { effect: flags.plan === true ? "reads" : "changes", name },
        async (change) => {
          const { rollBackStack } = await import("./stack.ts");
          await rollBackStack(change, name, flags);
        },
      ),
    );
  withEndpoint(stack.command("promote"))
    .description("Promote a stack's canary: update the remaining tasks and wait for them")
    .argument("<name>")
    .option("-d, --detach", "Do not wait for the services to converge")
    .option("--timeout <seconds>", "Maximum time to wait for the services", "600")
    .option("--json", "Print the result as JSON, and the progress on standard error")
    .action((name: string, flags: PromoteFlags, command: Command) =>
      runStackChange(command, { effect: "changes", name }, async (change) => {
        const { promoteStack } = await import("./stack-promote.ts");
        await promoteStack(change, name, flags);
      }),
    );
  withEndpoint(stack.command("ls"))
    .description("List stacks")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./stack.ts")).listStacks));
  withProject(stack.command("show"))
    .description("Show a stack's services, states and revisions")
    .argument("[name]", "The default is the project's stack")
    .option("--files", "Print the Compose files as they were deployed")
    .option("--revision <number>", "Revision whose Compose files are printed; use with --files")
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./stack.ts")).showStack));
  addStackLogsCommand(stack);
  withEndpoint(stack.command("rm"))
    .description("Remove a stack with its services, networks, secrets and configs")
    .argument("<name>")
    .action(clientAction("changes", async () => (await import("./stack.ts")).removeStack));
}

/** Defines `shoal import`. */
import type { Command } from "commander";
import { clientAction, withEndpoint } from "../common/endpoint-options.ts";

const NAMES = "Stacks, or services and networks outside stacks";

export function addImportCommands(program: Command): void {
  const parent = program
    .command("import")
    .description("Move the stacks of a Docker Swarm on the same hosts into this cluster");
  const withMoveOptions = (command: Command) =>
    withEndpoint(command)
      .option("-y, --yes", "Do not ask for confirmation")
      .option("--with-registry-auth", 'Give the services your credentials from "docker login"')
      .option("--timeout <seconds>", "How long a group may take to stop, and again to start", "120")
      .option("--stable <seconds>", "How long the tasks must keep running after the start", "5")
      .option("--json", "Print the result as JSON, and the progress on standard error");

  withEndpoint(parent.command("plan", { isDefault: true }))
    .description(
      "Show what would move, without changing anything; exits with 1 on problems. This is the default",
    )
    .argument("[name...]", `${NAMES} (default: all)`)
    .option("--json", "Print JSON")
    .action(clientAction("reads", async () => (await import("./import.ts")).showPlan));
  withMoveOptions(parent.command("move"))
    .description("Stop stacks in Swarm and start them in shoal, or continue an interrupted move")
    .argument("[name...]", NAMES)
    .option("--all", "Move everything, including unused secrets and configs")
    .action(clientAction("changes", async () => (await import("./import.ts")).move));
  withMoveOptions(parent.command("back"))
    .description("Return stacks to Swarm, with the definitions that they had there")
    .argument("<name...>", NAMES)
    .option("--force", "Discard the changes that were made to their services in shoal")
    .action(clientAction("changes", async () => (await import("./import.ts")).back));
  withEndpoint(parent.command("finish"))
    .description(
      "Verify that nothing exists only in Swarm, and explain how to leave it. Afterwards, delete the saved definitions",
    )
    .option("-y, --yes", "Do not ask for confirmation")
    .option("--json", "Print JSON")
    .action(clientAction("changes", async () => (await import("./import.ts")).finish));
}

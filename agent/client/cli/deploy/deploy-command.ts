/** Defines `shoal deploy`. */
import type { Command } from "commander";
import type { DeployFlags } from "./deploy.ts";
import { collect, withProject } from "../common/project-options.ts";
import { runStackChange } from "./stack-change.ts";
import { WITH_REGISTRY_AUTH, withWait } from "./stack-commands.ts";

export function addDeployCommand(program: Command): void {
  const deploy = withProject(program.command("deploy"))
    .description(
      "Build and deploy the Compose project in this directory, and roll back if it does not become healthy",
    )
    .option(
      "--profile <name>",
      "Also deploy the services of this profile; can be repeated",
      collect,
    )
    .option("-y, --yes", "Apply the plan without asking")
    .option("--dry-run", "Show the plan without building, pushing or changing anything")
    .option(
      "--canary <tasks>",
      'Update only this many tasks of each changed service, then wait for "shoal stack promote"',
    )
    .option("--no-prune", "Keep services that are no longer in the project")
    .option(
      "--builder <builder>",
      "Where to build: auto, local, cluster, or a Docker context or address (default: SHOAL_BUILDER, else auto)",
    )
    .option("--no-cache", "Build without the builder's cache")
    .option(...WITH_REGISTRY_AUTH);
  withWait(deploy).action((flags: DeployFlags, command: Command) =>
    runStackChange(
      command,
      { effect: flags.dryRun === true ? "reads" : "changes" },
      async (change) => {
        const { deployProject } = await import("./deploy.ts");
        await deployProject(change, flags);
      },
    ),
  );
}
